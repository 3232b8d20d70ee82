"""Sends each line of standard input as a pipeline of redis-py's cluster client. See tests/cluster_clients."""

import sys

from redis.cluster import ClusterNode, RedisCluster  # type: ignore[import-not-found]


def show(reply: object) -> str:
    if isinstance(reply, Exception):
        return "!" + " ".join(f"{type(reply).__name__} {reply}".split())
    # redis-py returns True for both OK and 1.
    return "1" if reply is True else "0" if reply is False else str(reply)


def main() -> None:
    seeds = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
    cluster = RedisCluster(startup_nodes=seeds, client_name="redis-py", decode_responses=True)
    for line in sys.stdin:
        commands = [command.split() for command in line.split("\t")]
        pipeline = cluster.pipeline()
        for words in commands:
            pipeline.execute_command(*words)
        try:
            replies = pipeline.execute(raise_on_error=False)
        except Exception as error:  # noqa: BLE001 - every failure is reported as the outcome of the commands
            replies = [error] * len(commands)
        print("\t".join(map(show, replies)), flush=True)


main()
