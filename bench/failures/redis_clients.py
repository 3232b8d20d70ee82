"""redis-py for Sentinel and for Redis Cluster. Moim and Valkey get the same clients with the same settings."""
from typing import Any

from installers import provide_python_package

from failures.network import Host
from failures.store import Client

VERSION = "8.2.1"
SERVICE = "mymaster"
# The timeout of one attempt.
TIMEOUT_S = 0.5
SENTINEL_TIMEOUT_S = 0.2
WAIT_TIMEOUT_MS = 400


def install() -> str:
    provide_python_package(f"redis=={VERSION}")
    return f"redis-py {VERSION}"


class NotReplicated(Exception):
    """`WAIT` has timed out, so the application does not count the write as acknowledged."""


class RedisClient(Client):
    redis: Any

    def __init__(self, tag: str) -> None:
        from redis.backoff import ExponentialWithJitterBackoff
        from redis.exceptions import RedisClusterException, RedisError
        from redis.retry import Retry
        self.prefix = f"{{{tag}}}"
        self.sent_to = []
        self.errors = (RedisError, RedisClusterException, NotReplicated)
        # This is redis-py's default policy.
        self.retry = Retry(ExponentialWithJitterBackoff(base=0.01, cap=1), retries=10)

    def settings(self, connection_class: Any, password: str | None) -> dict[str, Any]:
        """Returns the settings of connections that record each attempt in `sent_to`."""
        client = self

        class Recording(connection_class):
            def send_packed_command(self, command: list[bytes], check_health: bool = True) -> None:
                super().send_packed_command(command, check_health)
                if client.prefix.encode() in b"".join(command):
                    client.sent_to.append(self.host)

        return {"connection_class": Recording, "password": password, "socket_timeout": TIMEOUT_S,
                "socket_connect_timeout": TIMEOUT_S}

    def call(self, *command: object) -> Any:
        return self.redis.execute_command(*command)

    def update(self, *command: object) -> Any:
        return self.call(*command)

    def write(self, key: str, value: bytes) -> None:
        self.update("SET", self.prefix + key, value)

    def read(self, key: str) -> bytes | None:
        return self.call("GET", self.prefix + key)

    def increment(self, key: str, amount: int) -> int:
        return int(self.update("INCRBY", self.prefix + key, amount))

    def stored(self, keys: list[str], counters: list[str]) -> tuple[list[bytes | None], list[int]]:
        values = self.call("MGET", *(self.prefix + key for key in keys + counters))
        return values[:len(keys)], [int(total or 0) for total in values[len(keys):]]

    def close(self) -> None:
        self.redis.close()


class ClusterClient(RedisClient):
    def __init__(self, tag: str, hosts: list[Host], port: int, password: str | None = None) -> None:
        from redis.cluster import ClusterNode, RedisCluster
        from redis.connection import Connection
        super().__init__(tag)
        self.redis = RedisCluster(startup_nodes=[ClusterNode(host.address, port) for host in hosts], retry=self.retry,
                                  **self.settings(Connection, password))


class SentinelClient(RedisClient):
    """Retries whole calls. A retry inside a connection would dial the failed master again, and ask no Sentinel."""

    def __init__(self, number: int, tag: str, hosts: list[Host], port: int, password: str | None = None) -> None:
        from redis.sentinel import Sentinel, SentinelManagedConnection
        super().__init__(tag)
        first = number % len(hosts)
        self.sentinel = Sentinel([(host.address, port) for host in hosts[first:] + hosts[:first]], sentinel_kwargs={
            "password": password, "socket_timeout": SENTINEL_TIMEOUT_S, "socket_connect_timeout": SENTINEL_TIMEOUT_S})
        self.redis = self.sentinel.master_for(SERVICE, **self.settings(SentinelManagedConnection, password))

    def call(self, *command: object) -> Any:
        return self.retry.call_with_retry(lambda: self.redis.execute_command(*command), lambda _: None)

    def close(self) -> None:
        super().close()
        self.sentinel.close()


class WaitingClient(SentinelClient):
    """Sends `WAIT` with each write, for enough replicas to make a majority."""

    def update(self, *command: object) -> Any:
        needed = len(self.sentinel.sentinels) // 2

        def attempt() -> Any:
            pipeline = self.redis.pipeline(transaction=False)
            return pipeline.execute_command(*command).wait(needed, WAIT_TIMEOUT_MS).execute()

        reply, replicas = self.retry.call_with_retry(attempt, lambda _: None)
        if replicas < needed:
            raise NotReplicated("too few replicas have confirmed the write")
        return reply
