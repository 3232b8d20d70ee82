"""Takes a backup under load, restores it into a new server on a spare machine, and checks every session there."""
import contextlib
import dataclasses
import itertools
import shutil
from collections.abc import Iterator

from .audit import BATCH_SESSIONS
from .cluster import Cluster, wait_until
from .history import Action, Request, Session
from .ledger import Ledger, clock
from .network import Host

# The new server shares the processors with the cluster.
RESTORE_BYTES_PER_SECOND = 8 << 20


@contextlib.contextmanager
def lone_server(cluster: Cluster, host: Host) -> Iterator[None]:
    data = cluster.data(host).with_name("restored")
    cluster.serve(host, cluster.binary, f"--data={data}", f"--set=node.memory_bytes={cluster.memory_mib << 20}")
    try:
        wait_until("the new server is ready", lambda: bool(cluster.status(host).get("ready")))
        yield
    finally:
        cluster.processes.stop([cluster.servers.pop(host)])
        shutil.rmtree(data, ignore_errors=True)


def check(cluster: Cluster, host: Host, ledger: Ledger, backup: Request, sessions: list[Session]) -> None:
    """Each session is judged like a read that began with the backup."""
    for database in {session.database for session in sessions}:
        with cluster.client(host, database) as client:
            for batch in itertools.batched((it for it in sessions if it.database == database), BATCH_SESSIONS):
                pipeline = client.pipeline(transaction=False)
                for session in batch:
                    pipeline.execute_command(*session.commands(Action.READ)[0]).pttl(session.key)
                for session, (reply, left_ms) in zip(batch, itertools.batched(pipeline.execute(), 2), strict=True):
                    ledger.acknowledge(session, dataclasses.replace(backup, version=session.version), reply, left_ms)


def back_up_and_restore(cluster: Cluster, host: Host, ledger: Ledger) -> None:
    place, spare = cluster.directory / "backups", cluster.spare(host.region)
    with ledger.lock:
        backup, sessions = ledger.new_request(Action.READ, host.region), list(ledger.sessions)
    cluster.run(host, "backup", "create", f"--to={place}")
    with lone_server(cluster, spare):
        cluster.run(spare, "backup", "restore", f"--from={place}", f"--bytes-per-second={RESTORE_BYTES_PER_SECOND}")
        check(cluster, spare, ledger, backup, sessions)
    shutil.rmtree(place)
    print(f"{clock()}   {len(sessions):,} sessions were checked in the restored backup", flush=True)
