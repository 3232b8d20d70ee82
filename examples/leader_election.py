"""Leader election with a fenced resource.

A lock has a lease, so a leader that crashes is replaced. But a leader that only pauses does not know that its lease has
ended. The resource that it writes to must therefore reject it. Here that resource is an SQLite table.
"""
import argparse
import sqlite3
import uuid

import redis

LOCK_KEY = "election:reporter"
WATCH_MS = 1_000


class Candidate:
    """A process that wants to be the leader."""

    def __init__(self, name: str, port: int, lease_ms: int) -> None:
        self.name, self.lease_ms = name, lease_ms
        # A holder can extend its own lock, so no two processes may use the same holder.
        self.holder = f"{name}:{uuid.uuid4()}"
        # redis-py declares `db` as a number, but passes any value to SELECT.
        self.moim = redis.Redis("127.0.0.1", port, db="locks", decode_responses=True)  # type: ignore[arg-type]

    def try_to_lead(self) -> int | None:
        """Takes or extends the lock. Returns a fencing number, or None if another candidate holds the lock."""
        return self.moim.execute_command("MOIM.LOCK", LOCK_KEY, self.holder, self.lease_ms)

    def campaign(self) -> int:
        """Waits until this candidate is the leader, and returns its fencing number."""
        while True:
            # The position is read first, so a release right after the failed attempt is not missed.
            position, _ = self.moim.execute_command("MOIM.WATCH", LOCK_KEY)
            if (fence := self.try_to_lead()) is not None:
                return fence
            self.moim.execute_command("MOIM.WATCH", LOCK_KEY, "AFTER", position, "BLOCK", WATCH_MS)

    def resign(self) -> bool:
        """Releases the lock. Returns whether this candidate still held it."""
        return self.moim.execute_command("MOIM.UNLOCK", LOCK_KEY, self.holder) == 1


class Report:
    """A resource outside Moim. It remembers the highest fencing number, and rejects writes with a lower one."""

    def __init__(self) -> None:
        self.database = sqlite3.connect(":memory:", isolation_level=None)
        self.database.execute("CREATE TABLE report AS SELECT '' AS text, 0 AS fence")

    def write(self, text: str, fence: int) -> bool:
        """Returns whether the write was accepted. The check and the write are one atomic statement."""
        update = "UPDATE report SET text = :text, fence = :fence WHERE fence <= :fence"
        return self.database.execute(update, {"text": text, "fence": fence}).rowcount == 1

    def read(self) -> str:
        return self.database.execute("SELECT text FROM report").fetchone()[0]


def elect(candidate: Candidate) -> int:
    fence = candidate.campaign()
    print(f"{candidate.name} is elected with fencing number {fence}")
    return fence


def publish(candidate: Candidate, report: Report, fence: int) -> None:
    is_accepted = report.write(f"written by {candidate.name}", fence)
    print(f"{candidate.name} writes the report: {'accepted' if is_accepted else 'rejected'}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ports", type=int, nargs=2, default=[7001, 7003], metavar="PORT", help="Redis ports of two nodes")
    ports = parser.parse_args().ports
    report = Report()
    alice, bob = Candidate("alice", ports[0], lease_ms=2_000), Candidate("bob", ports[1], lease_ms=60_000)

    alices_fence = elect(alice)
    publish(alice, report, alices_fence)

    # A real leader calls `try_to_lead` several times in each lease, and stops working when that returns None.
    print("alice pauses, and does not extend her lease")
    publish(bob, report, elect(bob))

    print("alice wakes up, and believes that she still leads")
    publish(alice, report, alices_fence)
    print(f"alice extends her lease: {'refused' if alice.try_to_lead() is None else 'granted'}")

    print(f"the report says: {report.read()}")
    print(f"bob resigns: {'released' if bob.resign() else 'his lease had ended'}")


if __name__ == "__main__":
    main()
