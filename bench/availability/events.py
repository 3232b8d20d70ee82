"""The faults and planned changes. Each function returns when its fault or change has ended."""
import contextlib
import dataclasses
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from . import network
from .application import Application
from .audit import Auditor
from .backup import back_up_and_restore
from .cluster import PEER_PORT, Cluster, wait_until
from .history import LISTED_DATABASE
from .ledger import clock
from .network import Host

# The servers can miss a snapshot from the last three seconds.
SNAPSHOT_AGE_S_MIN = 5
# The narrow link has this many bytes for each request of the load. That is about half of the bytes that the writes need.
NARROW_BYTES_PER_REQUEST = 80
NARROW_BYTES_PER_SECOND_MIN = 10_000


@dataclasses.dataclass(frozen=True)
class Target:
    cluster: Cluster
    host: Host
    application: Application
    auditor: Auditor
    fault_s: float


def kill(target: Target) -> None:
    target.cluster.stop(target.host, signal.SIGKILL)
    time.sleep(target.fault_s)
    target.cluster.start(target.host)


@contextlib.contextmanager
def paused(target: Target) -> Iterator[None]:
    server = target.cluster.servers[target.host]
    server.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.send_signal(signal.SIGCONT)


def pause(target: Target) -> None:
    with paused(target):
        time.sleep(target.fault_s)


def slow_down(target: Target) -> None:
    end = time.monotonic() + target.fault_s
    while time.monotonic() < end:
        with paused(target):
            time.sleep(0.09)
        time.sleep(0.01)


def cut_from(target: Target, others: list[Host]) -> None:
    with network.cut(target.host, others):
        time.sleep(target.fault_s)


def unplug(target: Target) -> None:
    cut_from(target, target.cluster.others(target.host) + target.application.machines(target.host.region))


def isolate(target: Target) -> None:
    cut_from(target, target.cluster.others(target.host))


def cut_link(target: Target) -> None:
    cut_from(target, [it for it in target.cluster.members_in(target.host.region) if it != target.host][:1])


def delay_disk(target: Target, delay_ms: int) -> None:
    target.cluster.post(target.host, f"/v1/dev/slow-disk?read={delay_ms}ms&commit={delay_ms}ms")
    time.sleep(target.fault_s)
    target.cluster.post(target.host, "/v1/dev/slow-disk?read=0ms&commit=0ms")


def lose_disk(target: Target) -> None:
    data = target.cluster.data(target.host)
    identities = {file: file.read_bytes() for file in [data / "server.toml", *data.glob("shard-*/identity.toml")]}
    target.cluster.stop(target.host, signal.SIGKILL)
    shutil.rmtree(data)
    time.sleep(target.fault_s)
    for file, identity in identities.items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(identity)
    target.cluster.start(target.host)


def restart(target: Target) -> None:
    target.cluster.stop(target.host, signal.SIGTERM)
    target.cluster.start(target.host)


def replace(target: Target) -> None:
    cluster, old, new = target.cluster, target.host, target.cluster.spare(target.host.region)
    cluster.start(new)
    cluster.members.insert(cluster.members.index(old), new)
    cluster.wait_until_healthy()
    cluster.run(new, "node", "leave", f"{old.address}:{PEER_PORT}")
    cluster.await_exit(old, 0)
    cluster.members.remove(old)
    shutil.rmtree(cluster.data(old))


def back_up(target: Target) -> None:
    back_up_and_restore(target.cluster, target.host, target.auditor.ledger)


def shift_clock(target: Target, error_s: int) -> None:
    for sign in (1, -1):
        target.cluster.shift_clock(target.host, sign * 1000 * error_s)
        time.sleep(target.fault_s / 2)
    target.cluster.shift_clock(target.host, 0)


def restore_old_disk(target: Target) -> None:
    data = target.cluster.data(target.host)
    snapshot = data.with_name("snapshot")
    with paused(target):
        # A write that has entered the kernel still finishes.
        time.sleep(0.1)
        subprocess.run(["cp", "--archive", data, snapshot], check=True)
    time.sleep(max(target.fault_s, SNAPSHOT_AGE_S_MIN))
    target.cluster.stop(target.host, signal.SIGKILL)
    shutil.rmtree(data)
    snapshot.rename(data)
    target.cluster.start(target.host)


def restart_all(target: Target) -> None:
    """Waits only for readiness between the servers, as the manual does."""
    cluster = target.cluster
    for host in cluster.members:
        restart(dataclasses.replace(target, host=host))
        wait_until("all servers are ready",
                   lambda: all(cluster.request(it, "GET", "/readyz") is not None for it in cluster.members))


def upgrade(target: Target) -> None:
    """Upgrades all servers, returns them to the previous program, upgrades them again, and raises the feature level."""
    cluster = target.cluster
    for binary in (cluster.binary, cluster.server_binary, cluster.binary):
        cluster.server_binary = binary
        restart_all(target)
        cluster.wait_until_healthy()
        print(f"{clock()}   all servers run {cluster.status(target.host).get('version')}", flush=True)
    wait_until("the upgrade can be finished", lambda: cluster.status(target.host).get("upgrade", {}).get("can_finish"))
    cluster.run(target.host, "upgrade", "finish")
    wait_until("all servers run at their highest feature level", lambda: all(
        (it := cluster.status(host).get("upgrade")) and it["level"] == it["latest_level"] for host in cluster.members))
    print(f"{clock()}   the feature level is raised", flush=True)
    target.auditor.warm_caches(target.application.users.idle)


def cut_long_link(target: Target) -> None:
    target.cluster.network.set_forwarding(False)
    time.sleep(target.fault_s)
    target.cluster.network.set_forwarding(True)


def narrow_long_link(target: Target) -> None:
    target.cluster.network.narrow(max(NARROW_BYTES_PER_REQUEST * target.application.rate, NARROW_BYTES_PER_SECOND_MIN))
    time.sleep(target.fault_s)
    target.cluster.network.widen()


def lose_region(target: Target) -> None:
    """The region's users go to the other region at once, and return when the servers are healthy."""
    hosts = target.cluster.members_in(target.host.region)
    target.application.closed_region = target.host.region
    for host in hosts:
        target.cluster.servers[host].kill()
    time.sleep(target.fault_s)
    for host in hosts:
        target.cluster.await_exit(host, -signal.SIGKILL)
        target.cluster.start(host)
    target.cluster.wait_until_healthy()
    target.application.closed_region = None


def damage(target: Target) -> None:
    target.auditor.damage(target.host, is_hash=False, database=0)
    target.auditor.damage(target.host, is_hash=True, database=LISTED_DATABASE)


@dataclasses.dataclass(frozen=True)
class Event:
    title: str
    run: Callable[[Target], None]


UPGRADE = "upgrade"
LONG_OUTAGE = "long-outage"
DELIBERATE_LOSS = "deliberate-loss"
EVENTS = {
    UPGRADE: Event("All servers are upgraded, go back, and are upgraded again", upgrade),
    "kill": Event("A server is killed", kill),
    "pause": Event("A server is paused", pause),
    "slow": Event("A server runs for 10 ms in every 100", slow_down),
    "unplug": Event("A server loses its network", unplug),
    "isolate": Event("A server reaches only its clients", isolate),
    "link": Event("A server loses the link to one other server", cut_link),
    "slow-disk": Event("A server has a disk that takes 200 ms", lambda target: delay_disk(target, 200)),
    "hung-disk": Event("A server has a disk that takes 10 s", lambda target: delay_disk(target, 10_000)),
    "lost-disk": Event("A server loses its disk and is refilled", lose_disk),
    "restart": Event("A server is restarted", restart),
    "replace": Event("A server leaves after a new server has joined", replace),
    "backup": Event("A server serves a backup, which is restored and checked", back_up),
    "clock": Event("A clock is an hour ahead, and then behind", lambda target: shift_clock(target, 3600)),
    "small-clock": Event("A clock is 3 s ahead, and then behind", lambda target: shift_clock(target, 3)),
    "old-disk": Event("A server returns with an old disk", restore_old_disk),
    "rolling-restart": Event("All servers restart in turn", restart_all),
    "cut-regions": Event("The long link is cut", cut_long_link),
    "narrow-link": Event("The long link is too narrow", narrow_long_link),
    "lost-region": Event("A region is down", lose_region),
    LONG_OUTAGE: Event("A server has a long outage", kill),
    DELIBERATE_LOSS: Event("Six sessions are damaged on purpose", damage),
}
