"""A channel layer of Django Channels on each server. Arguments: `core` or `pubsub`, and Redis URLs."""

import asyncio
import sys

from channels_redis.core import RedisChannelLayer  # type: ignore[import-not-found]
from channels_redis.pubsub import RedisPubSubChannelLayer  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 180
LAYER = {"core": RedisChannelLayer, "pubsub": RedisPubSubChannelLayer}[sys.argv[1]]


async def check() -> None:
    layers = [LAYER(hosts=[url]) for url in sys.argv[2:]]
    members = [(layer, await layer.new_channel()) for layer in layers for _ in range(3)]
    for layer, channel in members:
        await layer.group_add("room", channel)

    # The pub/sub layer does not wait for its subscriptions, so send until every member has heard something.
    async def greet() -> None:
        while True:
            await layers[0].group_send("room", {"type": "hello"})
            await asyncio.sleep(1)

    greeter = asyncio.create_task(greet())
    await asyncio.gather(*(layer.receive(channel) for layer, channel in members))
    greeter.cancel()

    async def receive(layer: RedisChannelLayer, channel: str) -> int:
        while (message := await layer.receive(channel))["type"] == "hello":
            pass
        return message["number"]

    for number, sender in enumerate(layers * 5):
        received = asyncio.gather(*(receive(*member) for member in members))
        await sender.group_send("room", {"type": "chat", "number": number})
        assert await received == [number] * len(members)
        await sender.send(members[-1][1], {"type": "chat", "number": -number})
        assert await receive(*members[-1]) == -number
    for layer, channel in members:
        await layer.group_discard("room", channel)
    for layer in layers:
        await layer.flush()


asyncio.run(asyncio.wait_for(check(), TIMEOUT_SECONDS))
