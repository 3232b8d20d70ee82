"""Samples the clients' latency, and the servers' lag, memory and disk use."""
import collections
import contextlib
import dataclasses
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import meter

from .cluster import Cluster
from .ledger import Ledger, quantile
from .network import REGIONS, Host

INTERVAL_S = 2
# A server reports more than this if it does not know its lag.
UNKNOWN_LAG_S = 365 * 86_400
MEMORY_PART = re.compile(r'\nmoim_memory_bytes\{\S*part="(\w+)"\S* (\S+)')


@dataclasses.dataclass
class Sample:
    """The latency is by kind of request. The other figures are the highest of each region's servers."""

    time_s: float
    p99_ms: dict[str, float]
    lag_s: dict[str, float] = dataclasses.field(default_factory=dict)
    memory_mib: dict[str, float] = dataclasses.field(default_factory=dict)
    disk_mib: dict[str, float] = dataclasses.field(default_factory=dict)
    # Each server's own account of its memory, by address. It tells a cache that fills from a leak.
    parts_mib: dict[str, dict[str, float]] = dataclasses.field(default_factory=dict)


class Monitor:
    def __init__(self, cluster: Cluster, ledger: Ledger, samples: list[Sample]) -> None:
        self.cluster = cluster
        self.ledger = ledger
        self.samples = samples
        self.stopping = threading.Event()
        self.thread = ThreadPoolExecutor(1).submit(self.run)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.result()

    def run(self) -> None:
        while not self.stopping.wait(INTERVAL_S - time.monotonic() % INTERVAL_S):
            waits_s = self.ledger.take_waits_s()
            sample = Sample(time.monotonic(), {kind: 1000 * quantile(it, 0.99) for kind, it in waits_s.items()})
            for region in REGIONS:
                hosts = self.cluster.members_in(region)
                asked_s = time.monotonic()
                pages = {host: page for host in hosts if (page := self.cluster.request(host, "GET", "/metrics", INTERVAL_S / 2))}
                self.sample_lag(region, asked_s, list(pages.values()), sample)
                for host, page in pages.items():
                    parts = collections.defaultdict(float, resident=float(self.resident_bytes(host)))
                    for part, size in MEMORY_PART.findall(page):
                        parts[part] += float(size)
                    sample.parts_mib[host.address] = {part: round(size / 2**20, 1) for part, size in parts.items()}
                sample.memory_mib[region] = max(map(self.resident_bytes, hosts)) / 2**20
                sample.disk_mib[region] = max(meter.disk_bytes(self.cluster.data(host)) for host in hosts) / 2**20
            # The clients do not run during the fill and the last audit.
            if waits_s:
                self.samples.append(sample)

    def sample_lag(self, region: str, asked_s: float, pages: list[str], sample: Sample) -> None:
        """A report needs most of the region's servers, and a lag from each one that answers. Otherwise the last one holds."""
        found = [re.search(r"\nmoim_replication_lag_seconds\S* (\S+)", page) for page in pages]
        lags_s = [float(it[1]) if it else UNKNOWN_LAG_S for it in found]
        if len(lags_s) > len(self.cluster.members_in(region)) / 2 and max(lags_s) < UNKNOWN_LAG_S:
            sample.lag_s[region] = max(lags_s)
            self.ledger.horizons_s[region] = asked_s - max(lags_s)

    def resident_bytes(self, host: Host) -> int:
        server = self.cluster.servers[host]
        with contextlib.suppress(OSError):
            if server.returncode is None:
                return meter.resident_bytes([server.pid])
        return 0
