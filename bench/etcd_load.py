"""Load on etcd through its own gRPC interface: a closed loop of one call at a time on each connection.

The JSON gateway would cost the server CPU that no client in earnest pays. This client is slow itself; it keeps three
members busy on two cores, and only CPU time of servers is compared.
"""
import asyncio, importlib, random, time
from collections.abc import Callable

from installers import provide_grpcio
from processes import Trouble

KV = "/etcdserverpb.KV/"
SERIALIZABLE = b"\x38\x01"
POOL_BYTES = 1 << 20


class Loader:
    """`serializable`: reads from the member asked, which may be behind; otherwise linearizable."""

    def __init__(self, addresses, size, compressible, serializable):
        self.addresses, self.serializable = addresses, serializable
        same = size * compressible // 100
        self.random_bytes, self.same = size - same, b"-" * same
        self.size = size
        self.errors = {}
        self.pool = random.randbytes(POOL_BYTES + size)

    def put(self, key):
        at = random.randrange(POOL_BYTES)
        value = self.pool[at:at + self.random_bytes] + self.same
        return field(1, key.encode()) + field(2, value)

    def get(self, key):
        return field(1, key.encode()) + (SERIALIZABLE if self.serializable else b"")

    def fill(self, keys, connections):
        numbers = iter(range(keys))
        self.drive("Put", connections, lambda: next((self.put(name(at)) for at in numbers), None))
        if self.errors:
            raise Trouble(f"filling etcd failed: {self.errors}")

    def measure(self, kind, keys, connections, seconds):
        """Returns (requests answered, seconds, latencies in ms, reads that found nothing)."""
        end = time.monotonic() + seconds
        make = self.put if kind == "Put" else self.get
        draw = lambda: make(name(random.randrange(keys))) if time.monotonic() < end else None
        begun = time.monotonic()
        latencies, missed = self.drive(kind, connections, draw)
        return len(latencies), time.monotonic() - begun, latencies, missed

    def drive(self, kind, connections, draw):
        """Calls until `draw()` gives None."""
        provide_grpcio()
        return asyncio.run(self.drive_all(kind, connections, draw))

    async def drive_all(self, kind: str, connections: int, draw: Callable[[], bytes | None]) -> tuple[list[float], int]:
        grpc = importlib.import_module("grpc")
        latencies: list[float] = []
        missed = 0

        async def drive_one(address: str) -> None:
            nonlocal missed
            # Without a pool of its own, each channel to an address would use the same connection.
            options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
            async with grpc.aio.insecure_channel(address, options) as channel:
                call = channel.unary_unary(KV + kind)
                while (request := draw()) is not None:
                    sent = time.monotonic()
                    try:
                        answer = await call(request, timeout=30)
                    except grpc.aio.AioRpcError as error:
                        self.errors[error.code().name] = self.errors.get(error.code().name, 0) + 1
                        continue
                    latencies.append((time.monotonic() - sent) * 1e3)
                    missed += kind == "Range" and len(answer) < self.size

        await asyncio.gather(*(drive_one(self.addresses[at % len(self.addresses)]) for at in range(connections)))
        return latencies, missed


def field(number: int, value: bytes) -> bytes:
    """Encodes a `bytes` field of a protocol buffer. The two requests need nothing else, so no code is generated for them."""
    encoded, length = bytearray([number << 3 | 2]), len(value)
    while length > 127:
        encoded.append(length & 127 | 128)
        length >>= 7
    return bytes(encoded) + bytes([length]) + value


def name(number):
    return f"session:{number:012}"
