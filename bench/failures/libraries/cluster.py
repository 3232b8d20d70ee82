"""Three servers with the default settings on loopback, and HAProxy in front of them."""
import http.client
import signal
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from processes import Processes, Trouble, until

from failures.faults import FAULT_S

HOST = "127.0.0.1"
# The time for which a restarted server is away, and the pause after each fault.
AWAY_S = 5
PROXY = """listen moim
    bind {host}:{port}
    mode tcp
    balance first
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    option httpchk GET /readyz
"""


class Server:
    def __init__(self, processes: Processes) -> None:
        self.processes = processes
        self.ports = dict(zip(("redis", "cluster", "http", "peer"), processes.ports(4), strict=True))
        self.stop_s = 0.0

    def start(self, binary: str, founders: str) -> None:
        data = f"{self.processes.directory}/{self.ports['redis']}"
        listeners = [f"--listen-{name}={HOST}:{port}" for name, port in self.ports.items()]
        self.child = self.processes.start([binary, "server", "--data", data, "--found", founders, *listeners],
                                          f"{data}.log")

    def is_ready(self) -> bool:
        with closing(http.client.HTTPConnection(HOST, self.ports["http"], timeout=5)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200

    def await_ready(self) -> None:
        until("a server is ready", self.is_ready, [self.child])

    def connect(self) -> Any:
        import redis
        return redis.Redis(HOST, self.ports["redis"], decode_responses=True)

    def return_after(self, seconds: float) -> None:
        time.sleep(seconds)
        self.child = self.processes.start(self.child.args, self.child.log)
        self.await_ready()

    def restart(self) -> None:
        began_s = time.monotonic()
        self.processes.stop([self.child])
        self.stop_s = time.monotonic() - began_s
        if self.child.returncode:
            raise Trouble(f"a server exited with code {self.child.returncode} after SIGTERM")
        self.return_after(AWAY_S)

    def kill(self) -> None:
        self.child.kill()
        self.processes.stop([self.child])
        self.return_after(FAULT_S)

    def pause(self) -> None:
        self.child.send_signal(signal.SIGSTOP)
        time.sleep(FAULT_S)
        self.child.send_signal(signal.SIGCONT)


def start_servers(processes: Processes, binary: str) -> list[Server]:
    """Returns the servers. The first is the master of all Sentinel clients."""
    servers = [Server(processes) for _ in range(3)]
    for server in servers:
        server.start(binary, ",".join(f"{HOST}:{it.ports['peer']}" for it in servers))
    for server in servers:
        server.await_ready()
    with servers[0].connect() as client:
        until("all servers are healthy", lambda: "OK 3" in client.execute_command("SENTINEL", "CKQUORUM", "any"), [])
        _, port = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return sorted(servers, key=lambda server: server.ports["redis"] != int(port))


def start_proxy(processes: Processes, servers: list[Server], is_tuned: bool) -> int:
    """Returns the proxy's port. It prefers the first server, so that a fault there hits every plain client."""
    [port] = processes.ports(1)
    checks = " inter 500ms fall 2" if is_tuned else ""
    lines = [f"    server s{number} {HOST}:{it.ports['redis']} check port {it.ports['http']}{checks}\n"
             for number, it in enumerate(servers)]
    config = Path(processes.directory, "haproxy.cfg")
    config.write_text(PROXY.format(host=HOST, port=port) + "".join(lines))
    processes.start(["haproxy", "-n", "1000", "-f", str(config)], f"{config}.log")
    return port
