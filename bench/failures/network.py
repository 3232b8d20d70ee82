"""A private network of hosts. Each host is an unnamed network namespace, so nothing outlives this process."""
import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from processes import Trouble

CLONE_NEWNET = 0x40000000
# This range is reserved for benchmarks.
SUBNET = "198.18.0"
UNUSED_MAC = "02:00:00:00:00:ff"
LIBC = ctypes.CDLL(None, use_errno=True)


def check(result: int) -> None:
    if result != 0:
        raise Trouble(f"cannot use a network namespace: {os.strerror(ctypes.get_errno())}. Run --failures as root.")


def new_namespace() -> int:
    """Moves this thread to a new namespace, and returns a descriptor of it."""
    check(LIBC.unshare(CLONE_NEWNET))
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def ip(*commands: str) -> None:
    ended = subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, capture_output=True,
                           check=False)
    if ended.returncode:
        raise Trouble(f"cannot configure the network: {ended.stderr}")


class Host:
    def __init__(self, hub: int, number: int) -> None:
        self.hub = hub
        self.address = f"{SUBNET}.{number}"
        self.namespace = new_namespace()
        check(LIBC.setns(hub, CLONE_NEWNET))
        path = f"/proc/{os.getpid()}/fd/{self.namespace}"
        # A command with this prefix runs on the host.
        self.prefix = ["nsenter", f"--net={path}"]
        ip(f"link add name host{number} type veth peer name eth0 netns {path}", f"link set host{number} master hub up")
        with self.entered():
            ip("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Makes this thread open its sockets on the host."""
        check(LIBC.setns(self.namespace, CLONE_NEWNET))
        try:
            yield
        finally:
            check(LIBC.setns(self.hub, CLONE_NEWNET))

    def cut(self, other: Host) -> None:
        """Drops all packets between two hosts. The senders get no error, as with a failed switch."""
        for sender, receiver in ((self, other), (other, self)):
            with sender.entered():
                ip(f"neighbour replace {receiver.address} lladdr {UNUSED_MAC} nud permanent dev eth0")

    def heal(self, other: Host) -> None:
        for sender, receiver in ((self, other), (other, self)):
            with sender.entered():
                ip(f"neighbour delete {receiver.address} dev eth0")


def create(count: int) -> list[Host]:
    """Moves this thread to a new network with `count` hosts. It then reaches no other network."""
    hub = new_namespace()
    ip("link set lo up", "link add name hub address 02:00:00:00:00:fe type bridge",
       f"address add {SUBNET}.254/24 dev hub", "link set hub up")
    return [Host(hub, number) for number in range(1, count + 1)]
