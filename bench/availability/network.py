"""Machines as network namespaces on a private bridge for each region. No packet leaves these namespaces."""
import contextlib
import ctypes
import itertools
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from processes import Trouble

SUBNETS = {"east": "10.0.1", "west": "10.0.2"}
REGIONS = list(SUBNETS)
# The last bytes of two addresses in each subnet.
ROUTER = 254
DEAD_ROUTER = 253
CLONE_NEWNET = 0x40000000
# No interface has this address, so frames that are sent to it vanish without an error.
UNUSED_MAC = "02:00:00:00:ff:ff"
# The long link loses this share of its packets, in each direction.
LOSS_SHARE = 0.005
# Each cut has routes with a metric of its own, so that two cuts can cover the same pair of machines.
CUT_METRICS = itertools.count(1)
LIBC = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True)
class Host:
    """A machine. Its namespace exists until this process ends."""

    address: str
    region: str
    descriptor: int

    def path(self) -> str:
        return f"/proc/{os.getpid()}/fd/{self.descriptor}"

    def command(self, *arguments: str) -> list[str]:
        return ["nsenter", f"--net={self.path()}", *arguments]

    def ip(self, *commands: str) -> None:
        self.batch("ip", *commands)

    def batch(self, program: str, *commands: str) -> None:
        subprocess.run(self.command(program, "-batch", "-"), input="\n".join(commands) + "\n", text=True, check=True)

    def iptables(self, arguments: str) -> str:
        return subprocess.run(self.command("iptables", *arguments.split()), stdout=subprocess.PIPE, text=True, check=True).stdout

    def enter(self) -> None:
        """Moves the calling thread to this machine."""
        if LIBC.setns(self.descriptor, CLONE_NEWNET):
            raise Trouble(f"cannot enter a network namespace: {os.strerror(ctypes.get_errno())}")


def enter_new_host(address: str, region: str) -> Host:
    if LIBC.unshare(CLONE_NEWNET):
        raise Trouble(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}; run this as root")
    return Host(address, region, os.open("/proc/thread-self/ns/net", os.O_RDONLY))


class Network:
    """The calling thread moves to the router between the regions. From there it always reaches every machine."""

    def __init__(self, hosts_per_region: int) -> None:
        self.hosts = {region: [enter_new_host(f"{subnet}.{number + 1}", region) for number in range(hosts_per_region)]
                      for region, subnet in SUBNETS.items()}
        self.router = enter_new_host("", "")
        for region, subnet in SUBNETS.items():
            # Without segmentation offload on the bridge, a machine receives single packets from the other region.
            self.router.ip(f"link add name {region} address 02:00:00:00:00:fe gso_max_segs 1 type bridge",
                           f"addr add {subnet}.{ROUTER}/24 dev {region}", f"link set dev {region} up")
            for number, host in enumerate(self.hosts[region]):
                self.router.ip(f"link add name {region}{number} type veth peer name eth0 netns {host.path()}",
                               f"link set dev {region}{number} master {region} up")
                host.ip(f"addr add {host.address}/24 dev eth0", "link set dev eth0 up", "link set dev lo up",
                        f"route add default via {subnet}.{ROUTER}",
                        f"neigh add {subnet}.{DEAD_ROUTER} lladdr {UNUSED_MAC} dev eth0 nud permanent")
        self.set_forwarding(True)

    def set_forwarding(self, forwards: bool) -> None:
        """Without forwarding, the router silently drops all packets between the regions."""
        subprocess.run(self.router.command("sh", "-c", f"echo {forwards:d} > /proc/sys/net/ipv4/ip_forward"), check=True)

    def narrow(self, bytes_per_second: int) -> None:
        """Limits each direction between the regions. The router queues the packets of half a second."""
        for region in REGIONS:
            self.router.batch(
                "tc", f"qdisc add dev {region} root handle 1: htb",
                f"class add dev {region} parent 1: classid 1:1 htb rate {8 * bytes_per_second}bit quantum 1500",
                f"qdisc add dev {region} parent 1:1 bfifo limit {bytes_per_second // 2}",
                f"filter add dev {region} parent 1: protocol ip u32 match ip src {SUBNETS[other(region)]}.0/24 flowid 1:1")

    def widen(self) -> None:
        self.router.batch("tc", *(f"qdisc del dev {region} root" for region in REGIONS))


def other(region: str) -> str:
    return REGIONS[1 - REGIONS.index(region)]


def lose_packets(host: Host) -> None:
    """Drops random packets from the other region before TCP sees them. The second rule counts the remaining packets."""
    rule = f"--append INPUT --source {SUBNETS[other(host.region)]}.0/24"
    host.iptables(f"{rule} --match statistic --mode random --probability {LOSS_SHARE} --jump DROP")
    host.iptables(f"{rule} --jump ACCEPT")


def take_packet_counts(host: Host) -> tuple[int, int]:
    """Returns the dropped and the delivered packets from the other region since the last call."""
    rows = map(str.split, host.iptables("--list INPUT --zero --verbose --exact --numeric").splitlines())
    packets = {row[2]: int(row[0]) for row in rows if row and row[0].isdecimal()}
    return packets["DROP"], packets["ACCEPT"]


@contextlib.contextmanager
def cut(host: Host, others: list[Host]) -> Iterator[None]:
    """Silently drops all packets between a machine and the others."""
    metric = next(CUT_METRICS)
    change_dead_routes(host, others, "add", metric)
    yield
    change_dead_routes(host, others, "del", metric)


def change_dead_routes(host: Host, others: list[Host], verb: str, metric: int) -> None:
    for source, targets in [(host, others), *((it, [host]) for it in others)]:
        source.ip(*(f"route {verb} {it.address} via {SUBNETS[source.region]}.{DEAD_ROUTER} metric {metric}" for it in targets))
