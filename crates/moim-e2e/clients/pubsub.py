"""Pub/sub with redis-py. Arguments: the plain Redis ports of the servers that are running."""

import sys

import redis  # type: ignore[import-not-found]

PORTS = [int(port) for port in sys.argv[1:]]
TIMEOUT_SECONDS = 120
MESSAGES = 500


def connect(port: int, protocol: int = 2) -> redis.Redis:
    return redis.Redis(port=port, protocol=protocol, decode_responses=True, socket_timeout=TIMEOUT_SECONDS)


def receive(subscriber: redis.client.PubSub, kind: str) -> object:
    message = subscriber.get_message(timeout=TIMEOUT_SECONDS)
    assert message is not None and message["type"] == kind, (kind, message)
    return message["data"]


def main() -> None:
    subscribers = []
    for port in PORTS:
        for protocol in (2, 3):
            by_name, by_pattern = (connect(port, protocol).pubsub() for _ in range(2))
            by_name.subscribe("news.1")
            receive(by_name, "subscribe")
            by_pattern.psubscribe("news.*")
            receive(by_pattern, "psubscribe")
            subscribers += [(by_name, "message"), (by_pattern, "pmessage")]

    def expect(payload: str) -> None:
        for subscriber, kind in subscribers:
            assert receive(subscriber, kind) == payload

    for port in PORTS:
        client = connect(port)
        assert client.pubsub_numsub("news.1") == [("news.1", 2 * len(PORTS))]
        assert (client.pubsub_channels("news.*"), client.pubsub_numpat()) == (["news.1"], 1)

        pipeline = client.pipeline(transaction=False)
        for number in range(MESSAGES):
            pipeline.publish("news.1", number)
        assert pipeline.execute() == [len(subscribers)] * MESSAGES
        for number in range(MESSAGES):
            expect(str(number))

        # The scripts' keys belong to different servers, and the messages must still keep their order.
        script = client.register_script("redis.call('publish', 'news.1', ARGV[1]) return redis.call('incr', KEYS[1])")
        for number in range(20):
            script(keys=[f"counter:{number}"], args=[f"script {number}"])
            client.pipeline().set("result", number).publish("news.1", f"transaction {number}").execute()
        for number in range(20):
            expect(f"script {number}")
            expect(f"transaction {number}")

    for subscriber, _ in subscribers:
        subscriber.close()


main()
