"""The server and the client of the scenario `compression`, as one process."""

from __future__ import annotations

import asyncio
import random
from functools import cache
from typing import Any

from grpclib.const import Cardinality, Handler

from benchmarks.contender import HOST
from benchmarks.load import closed_loop
from benchmarks.network.compressions import MESSAGES, RANDOM
from benchmarks.network.message_samples import SAMPLES
from benchmarks.side import serve
from benchmarks.works import check
from orbit_lite.rpc import Channel, Server, ServerConfig
from orbit_lite.rpc.wire.framing import PREFIX, frame_message

PATH = "/bench.Compression/Echo"


class Echo:
    async def echo(self, call: Any) -> None:
        await call.send_message(await call.recv_message())

    def __mapping__(self) -> dict[str, Handler]:
        return {PATH: Handler(self.echo, Cardinality.UNARY_UNARY, bytes, bytes)}


@cache
def encoded(message: str) -> bytes:
    sample, scale = MESSAGES[message]
    return random.Random(0).randbytes(scale) if sample == RANDOM else SAMPLES[sample](scale).SerializeToString()


async def echo(message: str, compression: str | None, seconds: float) -> dict[str, float]:
    request = encoded(message)

    async def call() -> None:
        check(await channel.unary_unary(PATH, request, bytes) == request)

    async with Server([Echo()], config=ServerConfig(compression=compression)) as server:
        await server.start(HOST, 0)
        async with Channel(HOST, server.port, compression=compression) as channel:
            await call()
            figures = await closed_loop([call], 1, seconds)
    framed = frame_message(request, len(request), packed=compression or False)
    return {"cpu_us": figures["client_us"], "bytes": len(framed) - PREFIX.size}


if __name__ == "__main__":
    asyncio.run(serve({"echo": echo}))
