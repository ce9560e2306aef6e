"""`Server.open_calls` tells where each handler stands, whatever its form."""

import asyncio
import inspect
import threading
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS
from orbit_lite.errors import Status
from orbit_lite.rpc import Channel, Server, ServerConfig, in_thread
from tests.helpers.loopback import listening
from tests.helpers.waiting import until

pytestmark = pytest.mark.pypy

PATH = "/test.Stuck/Do"


class Stuck:
    """Each handler notes the line at which it will wait."""

    def __init__(self, name, cardinality):
        self.handler = Handler(getattr(self, name), cardinality, bytes, bytes)
        self.lines = []
        self.in_loop, self.in_thread = asyncio.Event(), threading.Event()

    def __mapping__(self):
        return {PATH: self.handler}

    def note_next_line(self):
        frame = inspect.currentframe().f_back
        self.lines.append(f"test_open_calls.py:{frame.f_lineno + 1} {frame.f_code.co_name}")

    async def coroutine(self, call):
        await call.recv_message()
        self.note_next_line()
        await self.in_loop.wait()

    async def generator(self, call):
        async for reply in self.replies(call):
            await call.send_message(reply)

    async def replies(self, call):
        async for request in call:
            yield request
        self.note_next_line()
        await self.in_loop.wait()

    async def stubborn(self, call):
        try:
            await self.coroutine(call)
        finally:
            await self.in_loop.wait()

    @in_thread
    def function(self, request):
        self.note_next_line()
        self.in_thread.wait()

    @in_thread
    def generator_in_thread(self, requests):
        yield from list(requests)
        self.note_next_line()
        self.in_thread.wait()

    async def helper_in_thread(self, call):
        await asyncio.gather(self.function(await call.recv_message()))

    @in_thread
    def unread(self, request):
        self.note_next_line()
        yield bytes(8 << 20)


@pytest.fixture
async def open_stuck():
    async def start(name, cardinality, *, calls=1, requests=1, timeout=1000, **options):
        service = Stuck(name, cardinality)
        server = await stack.enter_async_context(listening(Server([service], **options)))
        channel = await stack.enter_async_context(Channel("127.0.0.1", server.port))
        stack.callback(service.in_thread.set)
        stack.callback(service.in_loop.set)

        async def call():
            request = channel.request(PATH, cardinality, bytes, bytes, timeout=timeout, metadata={"pin": "secret"})
            async with request as stream:
                for _ in range(requests):
                    await stream.send_message(b"secret")
                await stream.end()
                await asyncio.Event().wait()

        service.callers = [asyncio.create_task(call()) for _ in range(calls)]
        stack.push_async_callback(lambda: asyncio.wait(service.callers))
        for caller in service.callers:
            stack.callback(caller.cancel)
        return service, server

    async with AsyncExitStack() as stack:
        yield start


def as_shown_of_a_thread(line):
    return line if READS_OTHER_THREADS else "an unknown line"


@pytest.mark.parametrize(
    ("name", "cardinality", "received", "sent"),
    [
        ("coroutine", Cardinality.UNARY_UNARY, 1, 0),
        ("generator", Cardinality.STREAM_STREAM, 20, 20),
        ("function", Cardinality.UNARY_UNARY, 1, 0),
        ("generator_in_thread", Cardinality.STREAM_STREAM, 20, 20),
        ("helper_in_thread", Cardinality.UNARY_UNARY, 1, 0),
    ],
)
async def test_a_call_shows_its_line_and_its_facts_but_no_content(open_stuck, name, cardinality, received, sent):
    def guard(call) -> bool:
        call.identity = SimpleNamespace(name="ada", token="secret")
        return True

    service, server = await open_stuck(name, cardinality, requests=received, guard=guard)
    await until(lambda: service.lines)
    line = service.lines[0] if name in ("coroutine", "generator") else as_shown_of_a_thread(service.lines[0])
    await until(lambda: line in server.open_calls()[0].where)
    (call,) = server.open_calls()
    assert (call.method, call.peer.host, call.status) == (PATH, "127.0.0.1", None)
    assert (call.received, call.sent) == (received, sent)
    assert call.age > 0
    assert call.age + call.time_left == pytest.approx(1000, rel=0.1)
    assert "(ada)" in str(call)
    assert "secret" not in str(call)


async def test_a_generator_in_a_thread_shows_the_yield_whose_reply_is_not_read(open_stuck):
    service, server = await open_stuck("unread", Cardinality.UNARY_STREAM)
    await until(lambda: service.lines and "send_message" in server.open_calls()[0].where)
    assert f"its thread is at {as_shown_of_a_thread(service.lines[0])}" in server.open_calls()[0].where


async def test_the_oldest_call_comes_first_and_a_call_says_that_it_waits_for_a_thread(open_stuck):
    config = ServerConfig(max_threads=1, max_thread_wait=None)
    service, server = await open_stuck("function", Cardinality.UNARY_UNARY, calls=2, config=config)
    await until(lambda: service.lines and len(server.open_calls()) == 2 and "free" in server.open_calls()[1].where)
    assert f"its thread is at {as_shown_of_a_thread('test_open_calls.py')}" in server.open_calls()[0].where


async def test_a_handler_that_outlasts_its_caller_stays_in_the_list_until_it_ends(open_stuck):
    service, server = await open_stuck("stubborn", Cardinality.UNARY_UNARY)
    await until(lambda: service.lines)
    service.callers[0].cancel()
    await until(lambda: server.open_calls()[0].status is Status.CANCELLED)
    assert "over with CANCELLED" in str(server.open_calls()[0])
    service.in_loop.set()
    await until(lambda: server.open_calls() == [])
