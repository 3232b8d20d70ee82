"""A permission check in the style of Google's Zanzibar.

A relation tuple says that a subject has a relation to an object. The subjects of `doc:plan#viewer` are one set in Moim.
A subject is a user, such as `bob`, or all subjects of another relation, such as `group:staff#member`.

The documents are stored outside Moim, each with a token. A check with that token sees every change of the permissions
that came before the document was saved. So a user who was revoked never sees content that is newer than the revocation.
"""
import argparse
import uuid
from dataclasses import dataclass

import redis

# A breadth-first search from the relation KEYS[1] for the user ARGV[2]. It visits each relation once, so cycles end.
# It is a script because all sets must be read at one moment. Separate reads could combine an old set with a new one, and
# find a path that never existed.
CHECK = """
local prefix, user = ARGV[1], ARGV[2]
local queue, seen = {KEYS[1]}, {[KEYS[1]] = true}
for _, relation in ipairs(queue) do
  for _, subject in ipairs(redis.call('SMEMBERS', relation)) do
    if subject == user then return 1 end
    local key = prefix .. subject
    if string.find(subject, '#', 1, true) and not seen[key] then
      seen[key] = true
      table.insert(queue, key)
    end
  end
end
return 0
"""


class Permissions:
    """The relation tuples, as seen through one node. An instance is for one thread."""

    def __init__(self, port: int, prefix: str) -> None:
        self.prefix = prefix
        # Tokens belong to a connection, so the client must not use a pool.
        # redis-py declares `db` as a number, but passes any value to SELECT.
        self.moim = redis.Redis("127.0.0.1", port, db="locks",  # type: ignore[arg-type]
                                decode_responses=True, single_connection_client=True)

    def grant(self, relation: str, subject: str) -> None:
        self.moim.sadd(self.prefix + relation, subject)

    def revoke(self, relation: str, subject: str) -> None:
        self.moim.srem(self.prefix + relation, subject)

    def check(self, relation: str, user: str, token: str | None) -> tuple[bool, str]:
        """Returns whether the user has the relation, and the token of that answer.

        Without a token, the answer is the latest one. With a token, it is at least as fresh as that token.
        """
        self.moim.execute_command("MOIM.AFTER", token or "OFF")
        is_allowed = self.moim.execute_command("EVAL_RO", CHECK, 1, self.prefix + relation, self.prefix, user) == 1
        return is_allowed, self.moim.execute_command("MOIM.TOKEN")

    def clear(self) -> None:
        for key in self.moim.scan_iter(f"{self.prefix}*"):
            self.moim.delete(key)


@dataclass(frozen=True)
class Version:
    """The content of a document, and the token of the check that allowed it to be saved."""

    text: str
    token: str


def save(permissions: Permissions, document: str, user: str, text: str) -> Version:
    is_allowed, token = permissions.check(f"{document}#editor", user, token=None)
    if not is_allowed:
        raise PermissionError(f"{user} may not edit {document}")
    print(f"{user} saves: {text}")
    return Version(text, token)


def view(permissions: Permissions, document: str, user: str, version: Version) -> None:
    is_allowed, _ = permissions.check(f"{document}#viewer", user, version.token)
    print(f"{user} reads: {version.text}" if is_allowed else f"{user} is denied")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ports", type=int, nargs=2, default=[7001, 7003], metavar="PORT", help="Redis ports of two nodes")
    # Each run has its own keys. Changes go to one node, and readers ask another.
    prefix = f"tuples:{uuid.uuid4()}:"
    writer, reader = (Permissions(port, prefix) for port in parser.parse_args().ports)
    for relation, subject in [
        ("doc:plan#editor", "alice"),
        ("doc:plan#viewer", "doc:plan#editor"),
        ("doc:plan#viewer", "group:staff#member"),
        ("group:staff#member", "group:engineers#member"),
        ("group:engineers#member", "group:staff#member"),  # The two groups contain each other.
        ("group:engineers#member", "bob"),
    ]:
        writer.grant(relation, subject)

    version = save(writer, "doc:plan", "alice", "the first draft")
    for user in ("alice", "bob", "mallory"):
        view(reader, "doc:plan", user, version)

    writer.revoke("group:engineers#member", "bob")
    print("bob is removed from the engineers")
    version = save(writer, "doc:plan", "alice", "the secret plan")
    for user in ("alice", "bob"):
        view(reader, "doc:plan", user, version)
    writer.clear()


if __name__ == "__main__":
    main()
