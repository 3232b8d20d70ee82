"""A pytest plugin that points the tests of redis-py at one node of Moim. `scripts/redis-py-suite` loads it."""

import socket
from typing import Any
from urllib.parse import urlparse

import redis  # type: ignore[import-not-found]

# The ports on which redis-py's developers run a Redis server and a Redis Cluster.
DEFAULT_PORT, DEFAULT_CLUSTER_PORT = 6379, 16379


def pytest_configure(config: Any) -> None:
    """Some tests ignore `--redis-url` and connect to fixed ports.

    The two default ports lead to Moim and all others are rejected, so that no test reaches another server on this machine.
    """
    node = urlparse(config.getoption("--redis-url"))
    with redis.Redis(node.hostname, node.port, protocol=2) as client:
        cluster_ports = {leader[1] for _, _, leader, *_ in client.execute_command("CLUSTER", "SLOTS")}
    targets = {port: port for port in (node.port, *cluster_ports)}
    targets |= {DEFAULT_PORT: node.port, DEFAULT_CLUSTER_PORT: min(cluster_ports)}
    resolve = socket.getaddrinfo

    def resolve_to_node(host: str, port: int, *arguments: Any, **options: Any) -> Any:
        if port not in targets:
            raise ConnectionRefusedError(f"the tests may connect only to Moim, not to {host}:{port}")
        return resolve(node.hostname, targets[port], *arguments, **options)

    socket.getaddrinfo = resolve_to_node  # type: ignore[assignment]
