"""An upload ends at its deadline, also while its generator waits.

The reference names the exceptions: a plain iterator, and the stubs of betterproto's plugin.
"""

import asyncio

import grpclib.events
import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import OrbitError, rpc
from tests.helpers.waiting import settle
from tests.laws.neighbours.scene import CLIENTS, RETRYING, STUBS, WORD, connect

UPLOADS = ["stream_unary", "stream_stream"]
CELLS = [(client, stub) for client in ("channel", *RETRYING) for stub in ("ours", "request")]


class Source:
    """A generator of requests that waits for ever after the first `count`."""

    def __init__(self, count=1):
        self.is_closed = asyncio.Event()
        self.requests = self._requests(count)

    async def _requests(self, count):
        try:
            for _ in range(count):
                yield WORD
            await self.wait()
        finally:
            await settle(5)  # a second cancellation would interrupt the cleanup
            self.is_closed.set()

    async def wait(self):
        await asyncio.Event().wait()


class Swallowing(Source):
    async def wait(self):
        try:
            await super().wait()
        except asyncio.CancelledError:
            return


class Failing(Source):
    async def wait(self):
        try:
            await super().wait()
        finally:
            raise LookupError("the cleanup has failed")


async def check_cut(echo, call, kind, source):
    async with asyncio.timeout(10):
        with pytest.raises((OrbitError, grpc.RpcError)) as failure:
            await call(kind, source.requests, 0.1)
        await source.is_closed.wait()
    code = failure.value.code
    assert (code() if callable(code) else code).name == "DEADLINE_EXCEEDED"
    assert await call(kind, [WORD, WORD], 20) == [WORD]
    assert echo.whole_uploads == [["word", "word"]]


@pytest.mark.usefixtures("idle_time")
@pytest.mark.parametrize("kind", UPLOADS)
@pytest.mark.parametrize(("client", "stub"), [*CELLS, ("channel", "open_call"), ("aio", "ours")])
async def test_an_upload_ends_at_its_deadline_while_its_generator_waits(echo, client, stub, kind):
    await check_cut(echo, await connect(echo, client, stub), kind, Source())


@pytest.mark.usefixtures("idle_time")
@pytest.mark.parametrize("kind", UPLOADS)
@pytest.mark.parametrize("make", [lambda: Source(0), Swallowing, Failing])
@pytest.mark.parametrize("client", ["channel", "pool"])
async def test_the_deadline_counts_whatever_the_generator_does(echo, client, make, kind):
    await check_cut(echo, await connect(echo, client), kind, make())


@pytest.mark.parametrize(("stub", "kind"), [("ours", "stream_unary"), ("request", "stream_stream")])
async def test_a_generator_that_never_waits_is_closed_too(echo, stub, kind):
    await check_cut(echo, await connect(echo, "channel", stub), kind, Source(10**9))


@pytest.mark.usefixtures("idle_time")
async def test_an_upload_with_grpclibs_listeners_ends_at_its_deadline(echo):
    async def listener(event):
        pass

    call = await connect(echo, "channel")
    grpclib.events.listen(call.args[1], grpclib.events.SendMessage, listener)
    await check_cut(echo, call, "stream_unary", Source())


@pytest.mark.usefixtures("idle_time")
@pytest.mark.parametrize("refuses", [False, True])
async def test_an_answer_that_came_before_the_deadline_counts(echo, refuses):
    async def answer_at_once(call):
        if refuses:
            raise rpc.NotFound("no such folder")
        await call.send_message(WORD)

    echo.answer = answer_at_once
    await echo.start()
    call = await CLIENTS["channel"](echo, STUBS["ours"])
    source = Source()
    async with asyncio.timeout(20):
        (outcome,) = await asyncio.gather(call("stream_unary", source.requests, 1.0), return_exceptions=True)
    assert isinstance(outcome, rpc.NotFound) if refuses else outcome == [WORD]
    assert source.is_closed.is_set()


async def test_a_timeout_of_the_generator_itself_reaches_the_caller(echo):
    async def requests():
        yield WORD
        raise TimeoutError("the disk")

    call = await connect(echo, "channel")
    with pytest.raises(TimeoutError, match="the disk"):
        await call("stream_unary", requests(), 20)
    assert echo.whole_uploads == []
