"""Calls have the same results with and without fast paths: two processes run the same story.

As a program this file tells the story: `python -X orbit-plain tests/rpc/test_fast_paths.py`.
"""

from __future__ import annotations

import asyncio
import contextvars
import json
import logging
import re
import subprocess
import sys
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite._base.fast import FAST
from orbit_lite.actors.wire.calls import read_call, write_call
from orbit_lite.converters.commands import RaftCommandConverter
from orbit_lite.errors import NetworkError, OrbitError
from orbit_lite.model import AddressableReference, LiteCommand
from orbit_lite.rpc import Channel, Server, ServerConfig, TransportConfig, current_call, current_deadline
from orbit_proto.orbit.shared import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthServiceBase,
    HealthServiceStub,
    NodeIdProto,
)
from tests import needs
from tests.helpers.idle_time import idle_time
from tests.helpers.loopback import listening

ROOT = Path(__file__).parents[2]
LIMIT = 200_000
place = contextvars.ContextVar("place", default="nowhere")


class Health(HealthServiceBase):
    """A plain method, as betterproto wraps it. The request says what it should do."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self.waits = asyncio.Event()

    async def check(self, health_check_request: HealthCheckRequest) -> HealthCheckResponse:
        wish, call = health_check_request.service, current_call()
        assert call is not None
        assert (current_deadline() is None) is (wish == "no deadline")
        self.log.append(f"{wish[:20]} in {place.get()}")
        place.set("a handler")
        match wish:
            case "wait":
                await asyncio.sleep(0.001)
                assert current_call() is call
            case "metadata":
                call.add_initial_metadata({"before": "1"})
                call.add_trailing_metadata({"after": "2"})
            case "own error":
                raise NetworkError("no way there", peer="x")
            case "defect":
                raise ValueError("secret")
            case "for ever":
                self.waits.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    self.log.append("cancelled")
            case "nothing":
                return None  # type: ignore[return-value]
            case "too much":
                return HealthCheckResponse(status="x" * 10)  # type: ignore[arg-type]
        return HealthCheckResponse(status=len(wish) % 3)  # type: ignore[arg-type]


class Streams:
    """Handlers in grpclib's shape, of all four kinds."""

    def __mapping__(self) -> dict[str, Handler]:
        kinds = (Cardinality.UNARY_UNARY, Cardinality.UNARY_STREAM, Cardinality.STREAM_UNARY, Cardinality.STREAM_STREAM)
        return {f"/test.Streams/{kind.name}": Handler(self.serve, kind, NodeIdProto, NodeIdProto) for kind in kinds}

    async def serve(self, call: Any) -> None:
        last = NodeIdProto()
        async for last in call:
            for number in range(len(last.namespace)):
                await call.send_message(NodeIdProto(last.key, str(number)))
            if last.key == "stop":
                raise NetworkError("stopped")
        if not call.method.server_streaming:
            await call.send_message(last)


async def outcome(work: Awaitable[object]) -> object:
    """Return the result, without parts that differ between runs."""
    try:
        return repr(await work)
    except OrbitError as error:
        text = re.sub(r"reference \w+|127\.0\.0\.1:\d+", "…", str(error))
        text = text.replace("the deadline passed in the handler", "the call's deadline passed")  # whoever is first
        return [type(error).__name__, error.code.name, error.executed.value, error.retryable, text]


async def streamed(channel: Channel, kind: Cardinality, messages: list[NodeIdProto]) -> object:
    """Return all replies of a stream, and how it ended."""
    replies: list[str] = []

    async def talk() -> object:
        async with channel.request(f"/test.Streams/{kind.name}", kind, NodeIdProto, NodeIdProto, timeout=20.0) as call:
            if kind.client_streaming:
                await call.send_all(messages)
            else:
                await call.send_message(messages[0], end=True)
            async for reply in call:
                replies.append(f"{reply.key[:10]}{len(reply.key)}/{reply.namespace}")  # noqa: PERF401  # it may fail
            await call.recv_trailing_metadata()
            return call.trailing_metadata

    return [await outcome(talk()), len(replies), replies[:3], replies[-3:]]


async def story() -> list[object]:
    """Make calls with every possible result, alone and in parallel. Return the results."""
    health, told = Health(), []
    config = ServerConfig(max_message_size=LIMIT)
    async with (
        listening(Server([health, Streams()], config=config)) as server,
        Channel("127.0.0.1", server.port, config=TransportConfig(max_message_size=LIMIT)) as channel,
    ):
        check = HealthServiceStub(channel).check
        wishes = ["", "a", "wait", "metadata", "own error", "defect", "nothing", "too much"]
        wishes += ["x" * 60_000, "x" * LIMIT]
        # The second time much is remembered.
        told += [await outcome(check(HealthCheckRequest(wish), timeout=20.0)) for wish in wishes * 2]
        told.append(await outcome(check(HealthCheckRequest("for ever"), timeout=0.5)))  # the handler must start
        told.append(await outcome(check(HealthCheckRequest("late"), timeout=0.0)))
        health.waits.clear()
        cancelled = asyncio.create_task(check(HealthCheckRequest("for ever"), timeout=20.0))
        await health.waits.wait()
        cancelled.cancel()
        await asyncio.wait([cancelled])
        told.append(cancelled.cancelled())
        many = [check(HealthCheckRequest(wishes[number % 4] + "!" * number), timeout=20.0) for number in range(150)]
        told += await asyncio.gather(*map(outcome, many))
        few, row = [NodeIdProto("a", "xyz")], [NodeIdProto(f"n{number}", "xy") for number in range(400)]
        for kind in Cardinality:
            for messages in (few, row, [*few, NodeIdProto("stop"), *few], [NodeIdProto("x" * 60_000, "x")]):
                told.append([kind.name, *await streamed(channel, kind, messages)])  # type: ignore[misc]
    return [told, sorted(health.log)]


def texts() -> list[str]:
    """Return the results of parsing our own texts, and slightly changed ones."""
    call, command = write_call(AddressableReference.of("A", "k"), "m", "[1]"), LiteCommand("data", "c", 1, b"x")
    text = RaftCommandConverter.to_proto(command)
    calls = [repr(read_call(call)) for _ in range(2)]
    return calls + [repr(RaftCommandConverter.from_proto(one)) for one in (text, text.replace(":", ": ", 1))]


def tell() -> Any:
    logging.disable()
    try:
        with idle_time():
            return json.loads(json.dumps([asyncio.run(story()), texts()]))
    finally:
        logging.disable(logging.NOTSET)


@pytest.mark.slow
@needs.fast_paths
def test_calls_mean_the_same_on_the_fast_paths_and_on_the_plain_ones() -> None:
    plain = subprocess.Popen([sys.executable, "-X", "orbit-plain", "-m", __name__], stdout=subprocess.PIPE, cwd=ROOT)
    fast = tell()
    output, _ = plain.communicate()
    is_fast, (calls, read) = json.loads(output)
    assert (FAST, is_fast) == (True, False)
    assert read == fast[1]
    for ours, theirs in zip(fast[0][0], calls[0], strict=True):
        assert ours == theirs
    assert calls[1] == fast[0][1]


def test_every_module_with_a_fast_path_is_listed() -> None:
    """orbit_lite/_base/fast.py lists them with their plain paths."""
    listed = set(
        re.findall(r"`([a-z0-9_]+(?:\.[a-z0-9_]+)*)`", (ROOT / "orbit_lite/_base/fast.py").read_text(encoding="utf-8"))
    )
    using = {
        ".".join(path.relative_to(ROOT / "orbit_lite").with_suffix("").parts)
        for path in (ROOT / "orbit_lite").rglob("*.py")
        if "orbit_lite._base.fast import" in path.read_text(encoding="utf-8")
    }
    assert using <= listed, "name the module, with its plain path, in the docstring of orbit_lite/_base/fast.py"


if __name__ == "__main__":
    print(json.dumps([FAST, tell()]))
