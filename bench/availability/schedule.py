"""Runs the events one after the other, and saves the outcomes after each."""
import argparse
import contextlib
import dataclasses
import math
import shutil
import subprocess
import time
from pathlib import Path

from processes import Processes, Trouble

from . import network, overlap, summary
from .application import Application
from .audit import Auditor
from .cluster import Cluster
from .events import EVENTS, LONG_OUTAGE, UPGRADE, Target
from .history import SESSION_BYTES
from .ledger import Ledger, clock, quantile
from .monitor import Monitor
from .network import Network
from .overlap import OVERLAP
from .record import Record
from .users import Users

# The application chooses its machines among those that run no server.
HOSTS_PER_REGION = 32
# Each event is followed by a quiet time of at least this share of `--seconds`.
QUIET_SHARE_MIN = 0.1
# An event proves nothing if the clients have completed less than this share of their load.
ANSWERED_SHARE_MIN = 0.9
RESULTS = "events.json"


def plan(options: argparse.Namespace) -> list[tuple[str, int]]:
    """Returns the events with the numbers of their servers. Each round moves an event to the other region.

    The long outage happens once, in the middle, so that the halves of the run are alike. The upgrade comes first. The
    overlaps come last, and their numbers choose their faults.
    """
    repeated = [name for name in options.events if name not in (UPGRADE, LONG_OUTAGE, OVERLAP)]
    events = [(name, at + number) for number in range(options.rounds) for at, name in enumerate(repeated)]
    if LONG_OUTAGE in options.events:
        events.insert(len(events) // 2, (LONG_OUTAGE, 0))
    if options.previous:
        events.insert(0, (UPGRADE, 0))
    if OVERLAP in options.events:
        events += [(OVERLAP, number) for number in range(options.overlaps)]
    return events


def stored_sessions(options: argparse.Namespace) -> int:
    return math.ceil(options.data_times * (options.memory_mib << 20) / SESSION_BYTES)


class Schedule:
    def __init__(self, options: argparse.Namespace, libraries: dict[str, list[str]], directory: Path, record: Record) -> None:
        self.options = options
        self.libraries = libraries
        self.events = plan(options)
        self.directory = directory
        self.record = record

    def is_complete(self) -> bool:
        return len(self.record.tallies) >= len(self.events)

    def run(self) -> None:
        # A build during the run must not change the program.
        binary = self.directory / "moim"
        shutil.copy(self.options.binary, binary)
        try:
            while not self.is_complete():
                self.run_on_new_cluster(str(binary))
        finally:
            binary.unlink()

    def run_on_new_cluster(self, binary: str) -> None:
        """Runs the remaining events. Returns early if an event leaves the cluster unhealthy."""
        with Processes(self.options.directory) as processes, contextlib.ExitStack() as stack:
            cluster = Cluster(binary, Network(HOSTS_PER_REGION), processes, self.directory, self.options.memory_mib)
            cluster.mount_disks(stack)
            stack.callback(processes.stop, processes.children)
            for host in cluster.all_machines:
                network.lose_packets(host)
            remaining = self.events[len(self.record.tallies):]
            cluster.found(self.options.previous if remaining[0][0] == UPGRADE else binary)
            ledger = Ledger()
            monitor = Monitor(cluster, ledger, self.record.samples)
            stack.callback(monitor.stop)
            stack.callback(self.save_unfinished_loss, ledger)
            users = Users(stored_sessions(self.options))
            auditor = Auditor(cluster, ledger)
            print(f"{clock()} storing {len(users.idle):,} sessions", flush=True)
            auditor.fill(users.idle + users.listed)
            application = Application(cluster, self.libraries, users, ledger, self.options.rate)
            stack.callback(application.abort)
            # The clients open their connections, and the servers compact the stored sessions.
            time.sleep(self.options.seconds)
            for name, server in remaining:
                host = cluster.members[server % len(cluster.members)]
                fault_s = self.options.outage_seconds if name == LONG_OUTAGE else self.options.fault_seconds
                problem = self.run_event(name, server, Target(cluster, host, application, auditor, fault_s), ledger)
                if monitor.thread.done():
                    monitor.thread.result()
                self.count_packets(cluster)
                self.save(ledger, problem)
                if problem:
                    return

    def run_event(self, name: str, server: int, target: Target, ledger: Ledger) -> str:
        """Returns why the event did not finish, or an empty string."""
        number = len(self.record.tallies) + 1
        place = f"with --seed {self.record.seed}" if name == OVERLAP else f"at {target.host.address} in {target.host.region}"
        print(f"{clock()} [{number}/{len(self.events)}] {name}, {place}", flush=True)
        ledger.tally.begun_s = time.monotonic()
        try:
            if name == OVERLAP:
                overlap.run(target, overlap.choose(self.record.seed, server))
            else:
                EVENTS[name].run(target)
            target.cluster.wait_until_healthy()
            target.auditor.audit(ledger.take_unaudited())
            ledger.doubted.clear()
            ledger.is_quiet = True
            left_s = ledger.tally.begun_s + self.options.seconds - time.monotonic()
            time.sleep(max(left_s, QUIET_SHARE_MIN * self.options.seconds))
            ledger.is_quiet = False
            if target.application.thread.done():
                target.application.thread.result()
            if ledger.tally.requests < ANSWERED_SHARE_MIN * self.options.rate * (time.monotonic() - ledger.tally.begun_s):
                raise Trouble(f"the clients have completed only {ledger.tally.requests} requests")
            if number == len(self.events):
                target.application.stop()
                target.auditor.audit(ledger.sessions)
        except (Trouble, OSError, subprocess.SubprocessError) as error:
            target.application.abort()
            return f"{error}; its saves were not audited"
        return ""

    def count_packets(self, cluster: Cluster) -> None:
        for dropped, delivered in map(network.take_packet_counts, cluster.all_machines):
            self.record.dropped_packets += dropped
            self.record.delivered_packets += delivered

    def save_unfinished_loss(self, ledger: Ledger) -> None:
        if ledger.tally.wrong_sessions:
            self.save(ledger, "the run was interrupted")

    def save(self, ledger: Ledger, problem: str) -> None:
        name, _ = self.events[len(self.record.tallies)]
        tally = dataclasses.replace(ledger.take_tally(), event=name, problem=problem)
        self.record.tallies.append(tally)
        if ledger.quiet_reads_s:
            self.record.quiet_reads = len(ledger.quiet_reads_s)
            self.record.quiet_p999_ms = 1000 * quantile(ledger.quiet_reads_s, 0.999)
        self.record.save(self.directory / RESULTS)
        counts = ", ".join(f"{title.lower()}: {getattr(tally, count)}" for count, title in summary.COUNTS.items())
        print(f"  {counts}, longest wait: {tally.longest_s * 1000:.0f} ms {problem}", flush=True)
