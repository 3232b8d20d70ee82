"""Three servers and a spare machine in each region, set up and operated as the manual describes."""
import contextlib
import http.client
import json
import secrets
import signal
import ssl
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import volumes
from processes import Processes, Trouble

from .history import LISTED_DATABASE
from .network import REGIONS, Host, Network

SERVERS_PER_REGION = 3
SHARDS = 2
ROUND_TRIP_MS = 100
# The constant errors of the machines' clocks. The servers correct only an error above 100 ms.
CLOCK_ERRORS_MS = [40, -20, 10, -30, -40, 30, -10, 20]
REDIS_PORT, CLUSTER_PORT, HTTP_PORT, PEER_PORT = 6379, 6479, 7379, 8379
# A step that takes this long is stuck. The run reports it, and continues on a new cluster.
STEP_TIMEOUT_S = 600
# A server with 300 GB refills at least this fast. At the rate of a small server, the refills would take half of the run.
REFILL_BYTES_PER_SECOND = 8 << 20


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + STEP_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise Trouble(f"waited {STEP_TIMEOUT_S} s until {description}")
        time.sleep(0.5)


class Cluster:
    def __init__(self, binary: str, network: Network, processes: Processes, logs: Path, memory_mib: int) -> None:
        self.binary = binary
        # The next server starts with this program. It differs from `binary` before an upgrade.
        self.server_binary = binary
        self.network = network
        self.memory_mib = memory_mib
        self.machines = {region: hosts[:SERVERS_PER_REGION + 1] for region, hosts in network.hosts.items()}
        self.all_machines = [host for hosts in self.machines.values() for host in hosts]
        self.clock_errors_ms = dict(zip(self.all_machines, CLOCK_ERRORS_MS, strict=True))
        # The regions alternate in this list.
        self.members = [self.machines[region][at] for at in range(SERVERS_PER_REGION) for region in REGIONS]
        self.processes = processes
        # The kernel kills a server when the thread that started it ends. This thread lives as long as the cluster.
        self.launcher = ThreadPoolExecutor(1)
        self.logs = logs
        self.directory = Path(processes.directory)
        self.servers: dict[Host, subprocess.Popen[bytes]] = {}
        self.disks: dict[Host, Path] = {}
        self.password = secrets.token_hex(32)
        for name, secret in (("password", self.password), ("secret", secrets.token_hex(32))):
            (self.directory / name).touch(0o600)
            (self.directory / name).write_text(secret)
        addresses = ",".join(host.address for host in self.all_machines)
        subprocess.run([binary, "certificate", f"--dir={self.directory}", f"--host={addresses}"], check=True,
                       stdout=subprocess.DEVNULL)
        self.authority = str(self.directory / "ca.pem")
        self.tls = ssl.create_default_context(cafile=self.authority)

    def mount_disks(self, stack: contextlib.ExitStack) -> None:
        """On a shared file system, one server's deletions would delay the syncs of all others."""
        for host in self.all_machines:
            self.disks[host] = Path(stack.enter_context(volumes.with_journal(str(self.directory))))

    def found(self, binary: str) -> None:
        self.server_binary = binary
        for host in self.members:
            self.launch(host, "--found", self.members)
        for host in self.members:
            self.shift_clock(host, 0)
        self.wait_until_healthy()

    def start(self, host: Host) -> None:
        self.launch(host, "--join", self.others(host))
        self.shift_clock(host, 0)

    def shift_clock(self, host: Host, shift_ms: int) -> None:
        """Sets the server's clock to its constant error plus this shift. A server forgets both when it stops."""
        error_ms = self.clock_errors_ms[host] + shift_ms
        self.post(host, f"/v1/dev/clock?{'ahead' if error_ms > 0 else 'behind'}={abs(error_ms)}ms")

    def launch(self, host: Host, flag: str, peers: list[Host]) -> None:
        settings = {
            "cluster.n": ",".join(f"{region}:{SERVERS_PER_REGION}" for region in REGIONS),
            "node.far_delay_ms": ROUND_TRIP_MS // 2,
            "node.peer_secret_file": self.directory / "secret", "node.memory_bytes": self.memory_mib << 20,
            "node.shards": SHARDS, "node.refill_bytes_per_second_min": REFILL_BYTES_PER_SECOND,
            "node.disconnect_when_cut_off_ms": 3000, "node.experiments": "true"}
        self.serve(host, self.server_binary, f"--data={self.data(host)}", f"--dc={host.region}",
                   *(f"--set={name}={value}" for name, value in settings.items()),
                   *(f"--namespace={database}:preset=sessions" for database in (0, LISTED_DATABASE)),
                   f"--listen-peer={host.address}:{PEER_PORT}", flag, ",".join(f"{peer.address}:{PEER_PORT}" for peer in peers))

    def serve(self, host: Host, binary: str, *flags: str) -> None:
        """Starts a server with the password, the certificate and the ports for clients."""
        ports = {"redis": REDIS_PORT, "cluster": CLUSTER_PORT, "http": HTTP_PORT}
        command = host.command(
            *volumes.slow_syncs(), binary, "server", f"--password-file={self.directory / 'password'}",
            f"--tls-ca={self.authority}", f"--tls-cert={self.directory / 'node.pem'}", f"--tls-key={self.directory / 'node.key'}",
            *(f"--listen-{name}={host.address}:{port}" for name, port in ports.items()),
            "--set=node.disk_used_percent_max=100", *flags)
        self.servers[host] = self.launcher.submit(self.processes.start, command, self.logs / f"{host.address}.log").result()

    def data(self, host: Host) -> Path:
        return self.disks[host] / host.address

    def others(self, host: Host) -> list[Host]:
        return [member for member in self.members if member != host]

    def members_in(self, region: str) -> list[Host]:
        return [member for member in self.members if member.region == region]

    def spare(self, region: str) -> Host:
        return next(host for host in self.machines[region] if host not in self.members)

    def client(self, host: Host, database: int = 0) -> Any:
        """Returns a patient redis-py client for the operator."""
        from redis import Redis
        return Redis(host.address, REDIS_PORT, database, password=self.password, ssl=True, ssl_ca_certs=self.authority,
                     socket_timeout=30, decode_responses=True, encoding_errors="replace")

    def stop(self, host: Host, number: int) -> None:
        self.servers[host].send_signal(number)
        self.await_exit(host, 0 if number == signal.SIGTERM else -number)

    def await_exit(self, host: Host, expected: int) -> None:
        """Another exit code means a crash, which the restart would hide."""
        if (code := self.servers[host].wait(STEP_TIMEOUT_S)) != expected:
            raise Trouble(f"the server at {host.address} exited with {code} instead of {expected}")

    def run(self, host: Host, *arguments: str) -> None:
        """Runs a command of `moim` against a server."""
        access = [f"--addr={host.address}:{HTTP_PORT}", f"--password-file={self.directory / 'password'}",
                  f"--tls-ca={self.authority}"]
        ended = subprocess.run([self.binary, *arguments, *access], capture_output=True, text=True, check=False,
                               timeout=STEP_TIMEOUT_S)
        if ended.returncode:
            raise Trouble(f"moim {' '.join(arguments)} exited with {ended.returncode}: {ended.stderr.strip()}")

    def request(self, host: Host, method: str, path: str, timeout_s: float = 10) -> str | None:
        """Returns the reply, or None if the request fails."""
        connection = http.client.HTTPSConnection(host.address, HTTP_PORT, timeout=timeout_s, context=self.tls)
        try:
            connection.request(method, path, headers={"Authorization": f"Bearer {self.password}"})
            reply = connection.getresponse()
            return reply.read().decode() if reply.status < 300 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def check_running(self, host: Host) -> None:
        if self.servers[host].poll() is not None:
            raise Trouble(f"the server at {host.address} exited with {self.servers[host].returncode}")

    def post(self, host: Host, path: str) -> None:
        def is_accepted() -> bool:
            self.check_running(host)
            return self.request(host, "POST", path) is not None

        wait_until(f"{host.address} accepts {path}", is_accepted)

    def status(self, host: Host) -> dict[str, Any]:
        """Returns an empty status if the server does not answer."""
        self.check_running(host)
        return json.loads(self.request(host, "GET", "/v1/status") or "{}")

    def wait_until_healthy(self) -> None:
        wait_until("all servers are ready and have all copies", lambda: all(map(self.is_healthy, self.members)))

    def is_healthy(self, host: Host) -> bool:
        status = self.status(host)
        return bool(status and status["ready"] and not status.get("ring_change")
                    and status["nodes"] == status["nodes_up"] == SHARDS * len(self.members)
                    and all(counts["complete"] == counts["partitions"] for counts in status["redundancy"]))

    def has_delivered_hints(self, host: Host) -> bool:
        return [shard["local"]["hints"] for shard in self.status(host).get("shards", [])] == SHARDS * [0]
