"""The servers that are compared: how each is started, when it is ready, how it is loaded.

Each runs as its authors ship it, on loopback, without TLS, with as much durability as its name says.
"""
import os, re, socket, subprocess, urllib.request

from processes import until


class Server:
    """`key` names it in results; `label` for people."""

    def __init__(self, key, label):
        self.key, self.label = key, label
        self.children, self.addresses = [], []

    def begin(self, processes):
        self.processes = processes
        self.directory = os.path.join(processes.directory, self.key)
        os.makedirs(self.directory)

    def pids(self):
        return [child.pid for child in self.children]

    def stop(self):
        self.processes.stop(self.children)
        subprocess.run(["rm", "-rf", self.directory], check=False)


# The flags with which database 0 of `moim server` stores sessions.
SESSIONS_PRESET = "--namespace", "0:preset=sessions"


class Moim(Server):
    """`nodes` of our own, in one cluster; `settings` as their environment says them. With `is_cluster` they are
    asked at the ports that send clients to a key's owner.
    """

    programs = {}
    is_cluster = False

    def __init__(self, key, label, binary, nodes=3, settings=None):
        super().__init__(key, label)
        self.binary, self.nodes, self.settings = binary, nodes, settings or {}
        # More flags for `moim server`, and the HTTP address of each node.
        self.flags: list[str] = []
        self.https: list[str] = []
        # The address of each node's cluster port.
        self.clusters: list[str] = []

    def flags_of(self, at: int) -> list[str]:
        """The further flags of one node."""
        return self.flags

    def start(self, processes):
        self.begin(processes)
        ports = processes.ports(4 * self.nodes)
        peers = [f"127.0.0.1:{port}" for port in ports[3::4]]
        for at in range(self.nodes):
            redis, cluster, http, peer = (f"127.0.0.1:{port}" for port in ports[4 * at:4 * at + 4])
            directory = os.path.join(self.directory, f"node-{at + 1}")
            found = ["--found", ",".join(peers)] if self.nodes > 1 else []
            self.children.append(processes.start(
                [self.binary, "server", "--data", directory, "--listen-redis", redis, "--listen-cluster", cluster,
                 "--listen-http", http, "--listen-peer", peer, *found, *self.flags_of(at)],
                directory + ".log", {f"MOIM_{name}": str(value) for name, value in self.settings.items()}))
            self.addresses.append(cluster if self.is_cluster else redis)
            self.https.append(http)
            self.clusters.append(cluster)
        self.await_ready()

    def await_ready(self):
        for http in self.https:
            until(f"{self.label}: ready", lambda: fetch(f"http://{http}/readyz") is not None, self.children)


def ask(address, command):
    """One inline command to a Redis server, and its reply as it comes."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=5) as stream:
        stream.sendall(command.encode() + b"\r\n")
        reply = b""
        while True:
            received = stream.recv(65536)
            if not received:
                raise ConnectionError(f"{address} closed the connection before it had replied")
            reply += received
            length = re.match(rb"\$(\d+)\r\n", reply)
            whole = len(length[0]) + int(length[1]) + 2 if length else None
            if (whole and len(reply) >= whole) or (reply[:1] in b"+-:" and reply.endswith(b"\r\n")):
                return reply.decode(errors="replace")


def fetch(url):
    with urllib.request.urlopen(url, timeout=5) as answer:
        return answer.read().decode(errors="replace")
