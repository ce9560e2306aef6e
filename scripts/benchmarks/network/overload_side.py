"""A server or the clients of the scenario `overload`, as a process; see `side`."""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import resource
import signal
import statistics
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import nullcontext, suppress
from functools import partial
from random import Random
from typing import Any, NamedTuple

from grpclib.const import Cardinality, Handler

from benchmarks.network.overload_scenes import (
    EXPORT,
    HEALTH,
    HOST,
    LOOK,
    OTHER_WORK,
    POOL_SIZE,
    SCENES,
    WORK,
    WORK_LATER,
    Scene,
)
from benchmarks.run import OURS
from benchmarks.side import serve
from orbit_lite import OrbitError
from orbit_lite.errors import LoadShed
from orbit_lite.rpc import Channel, Server

#: The request of a call that costs nothing.
FREE = b"0 0 0 0 None 0"
#: The seconds for which each row of an export holds the loop.
ROW = 0.03
#: The timeout of the quiet client and of the probes.
BYSTANDER_TIMEOUT = 5
#: The last seconds of a scene, whose answers show whether the server has recovered.
END = 10


class Busy:
    """A service whose request has the scene's `cost`, the fields of its `queries`, and the end of a hang."""

    def __init__(self) -> None:
        self._overslept = 0.0
        self._server: Any = None
        self._pool: Any = None

    def _hold_loop(self, seconds: float) -> None:
        """Sleep for `seconds` on average, also on a machine that wakes the process late."""
        credit = min(self._overslept, seconds / 2)
        began = time.monotonic()
        time.sleep(seconds - credit)
        self._overslept = min(self._overslept + time.monotonic() - began - seconds, 2.0)

    async def work(self, request: bytes, context: object = None) -> bytes:
        *numbers, pool, hang_ends_at = request.decode().split()
        cost, queries, wait, work = map(float, numbers)
        if cost:
            self._hold_loop(cost)
        async with self._pool.acquire() if pool == "call" else nullcontext(self._pool) as database:
            for _ in range(int(queries)):
                seconds = wait + max(0, float(hang_ends_at) - time.monotonic())
                await (asyncio.sleep(seconds) if pool == "None" else database.execute("select pg_sleep($1)", seconds))
                if work:
                    self._hold_loop(work)
        return b""

    async def work_later(self, request: bytes, context: object = None) -> bytes:
        await asyncio.sleep(0.001)
        return await self.work(request)

    async def export(self, request: bytes, context: object = None) -> AsyncIterator[bytes]:
        while True:
            self._hold_loop(ROW)
            yield b"row"
            await asyncio.sleep(0)

    def _unary_methods(self) -> dict[str, Any]:
        return dict.fromkeys((WORK, *OTHER_WORK, LOOK, HEALTH), self.work) | {WORK_LATER: self.work_later}

    def __mapping__(self) -> dict[str, Handler]:
        async def answer(method: Any, call: Any) -> None:
            await call.send_message(await method(await call.recv_message()))

        async def send_rows(call: Any) -> None:
            async for row in self.export(await call.recv_message()):
                await call.send_message(row)

        mapping = {EXPORT: Handler(send_rows, Cardinality.UNARY_STREAM, bytes, bytes)}
        for path, method in self._unary_methods().items():
            mapping[path] = Handler(partial(answer, method), Cardinality.UNARY_UNARY, bytes, bytes)
        return mapping

    async def serve(self, kind: str, database: str | None) -> dict[str, int]:
        """Start the server of a contender, and return its port and the id of its process. `database` is a URL."""
        if database is not None:
            asyncpg = importlib.import_module("asyncpg")  # PyPy has none
            self._pool = await asyncpg.create_pool(database, min_size=POOL_SIZE, max_size=POOL_SIZE)
        if kind == OURS:
            self._server = Server([self])
            await self._server.start(HOST, 0)
            return {"port": self._server.port, "pid": os.getpid()}
        grpc = importlib.import_module("grpc")  # PyPy has no grpcio
        handlers = {path: grpc.unary_unary_rpc_method_handler(method) for path, method in self._unary_methods().items()}
        handlers[EXPORT] = grpc.unary_stream_rpc_method_handler(self.export)
        self._server = grpc.aio.server()
        for path, handler in handlers.items():
            _, service, method = path.split("/")
            self._server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
        port = self._server.add_insecure_port(f"{HOST}:0")
        await self._server.start()
        return {"port": port, "pid": os.getpid()}


class Outcome(NamedTuple):
    """How a call has ended.

    Attributes:
        kind: "answered", "shed", "expired" or "failed". A call that its caller has cancelled counts as expired.
        seconds: how long it took.
        ended_at: its end, in monotonic seconds.
    """

    kind: str
    seconds: float
    ended_at: float


async def call(
    channel: Channel, path: str, request: bytes, seconds: float | None, cancel_after: float | None = None
) -> Outcome:
    """Make a call with a timeout of `seconds`."""
    began = time.monotonic()
    kind = "answered"
    try:
        async with asyncio.timeout(cancel_after):
            await channel.unary_unary(path, request, bytes, timeout=seconds)
    except LoadShed:
        kind = "shed"
    except TimeoutError:
        kind = "expired"
    except OrbitError:
        kind = "failed"
    now = time.monotonic()
    if seconds is not None and now - began >= seconds:  # nginx and grpc.aio may report that by a reset
        kind = "expired"
    return Outcome(kind, now - began, now)


class Clients:
    """The clients of one scene.

    Args:
        port: the port for the load and the quiet client, which may be a proxy's.
        backend: the server's own port, for probes and exports.
    """

    def __init__(self, scene: Scene, port: int, backend: int) -> None:
        self._scene = scene
        self._backend = backend
        self._channels = [Channel(HOST, port) for _ in range(scene.channels)]
        self._quiet = Channel(HOST, port)
        self._random = Random(1)
        self._began = 0.0

    async def connect(self) -> None:
        for channel in (self._quiet, *self._channels):
            await channel.unary_unary(LOOK, FREE, bytes, timeout=30)

    async def play(self) -> dict[str, float]:
        """Make the scene's calls, and return the score."""
        scene = self._scene
        self._began = time.monotonic()
        arrivals = [
            self._random.uniform(start, end)
            for start, end, rate in scene.arrivals
            for _ in range(round((end - start) * rate))
        ]
        half_seconds = [number / 2 for number in range(round(2 * scene.seconds))]
        exporting = Channel(HOST, self._backend)
        async with asyncio.TaskGroup() as tasks:
            exports = [tasks.create_task(self._export(exporting)) for _ in range(scene.exports)]
            probes, quiet, *loads = await asyncio.gather(
                self._call_at(half_seconds[::2], self._probe),
                self._call_at(half_seconds, partial(call, self._quiet, scene.quiet_path, FREE, BYSTANDER_TIMEOUT)),
                self._call_at(sorted(arrivals), lambda: self._work(self._random.choice(self._channels))),
                *map(self._call_in_a_loop, range(scene.callers)),
            )
            for export in exports:
                export.cancel()
        score = self._score([outcome for outcomes in loads for outcome in outcomes])
        return score | score_bystander("probes", probes) | score_bystander("quiet", quiet)

    def _score(self, outcomes: list[Outcome]) -> dict[str, float]:
        kinds = [outcome.kind for outcome in outcomes]
        score: dict[str, float] = {kind: kinds.count(kind) for kind in ("answered", "shed", "expired", "failed")}
        answers = [outcome for outcome in outcomes if outcome.kind == "answered"]
        end = self._began + self._scene.seconds
        score["s"] = statistics.median([answer.seconds for answer in answers] or [0])
        score["end_per_s"] = sum(end - END <= answer.ended_at < end for answer in answers) / END
        return score

    async def _work(self, channel: Channel) -> Outcome:
        scene = self._scene
        begin, end = scene.hang or (0, 0)
        hang_ends_at = self._began + end if time.monotonic() >= self._began + begin else 0
        request = " ".join(map(str, (scene.cost, *scene.queries, hang_ends_at))).encode().ljust(scene.size)
        return await call(channel, self._random.choice(scene.paths), request, scene.timeout, scene.cancel_after)

    async def _probe(self) -> Outcome:
        async with Channel(HOST, self._backend) as channel:
            return await call(channel, HEALTH, FREE, BYSTANDER_TIMEOUT)

    async def _export(self, channel: Channel) -> None:
        with suppress(OrbitError):
            async with channel.request(EXPORT, Cardinality.UNARY_STREAM, bytes, bytes) as rows:
                await rows.send_message(FREE, end=True)
                async for _ in rows:
                    pass

    async def _call_at(self, times: Iterable[float], make: Callable[[], Coroutine[Any, Any, Outcome]]) -> list[Outcome]:
        calls = []
        for seconds in times:
            await asyncio.sleep(self._began + seconds - time.monotonic())
            calls.append(asyncio.create_task(make()))
        return await asyncio.gather(*calls)

    async def _call_in_a_loop(self, number: int) -> list[Outcome]:
        scene = self._scene
        channel = self._channels[number % scene.channels]
        await asyncio.sleep(number / scene.callers * (scene.cancel_after or 1))  # so they do not all give up together
        outcomes = []
        while time.monotonic() < self._began + scene.seconds:
            outcomes.append(await self._work(channel))
            if outcomes[-1].kind != "answered":
                await asyncio.sleep(1 if scene.cancel_after is None else 0.1)
        return outcomes


def score_bystander(name: str, outcomes: list[Outcome]) -> dict[str, float]:
    """Return the percentage of answered calls, and the median seconds, in which a failure counts as its timeout."""
    answered = [outcome.seconds for outcome in outcomes if outcome.kind == "answered"]
    failed = [BYSTANDER_TIMEOUT] * (len(outcomes) - len(answered))
    return {name: 100 * len(answered) / len(outcomes), f"{name}_s": statistics.median([*answered, *failed])}


async def play(name: str, is_quick: bool, port: int, backend: dict[str, int]) -> dict[str, float]:
    """Play a scene. `backend` is the result of `Busy.serve`."""
    scene = SCENES[name].shortened() if is_quick else SCENES[name]
    clients = Clients(scene, port, backend["port"])
    await clients.connect()
    if scene.pause is not None:
        loop = asyncio.get_running_loop()
        loop.call_later(scene.pause[0], os.kill, backend["pid"], signal.SIGSTOP)  # type: ignore[attr-defined, unused-ignore]
        loop.call_later(scene.pause[1], os.kill, backend["pid"], signal.SIGCONT)  # type: ignore[attr-defined, unused-ignore]
    return await clients.play()


async def main() -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)  # type: ignore[attr-defined, unused-ignore]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # type: ignore[attr-defined, unused-ignore]
    logging.disable(logging.WARNING)  # hides the warnings about shedding
    await serve({"serve": Busy().serve, "play": play})
    os._exit(0)  # the server may still have a backlog that nobody waits for


if __name__ == "__main__":
    asyncio.run(main())
