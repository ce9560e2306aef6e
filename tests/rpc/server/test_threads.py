"""Handlers with `in_thread`. tests/laws/serving/test_threads.py has what must hold on each way of serving."""

import asyncio
import gc
import itertools
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager, closing
from random import Random
from types import SimpleNamespace
from unittest.mock import create_autospec

import pytest
from betterproto.grpc.grpclib_server import ServiceBase as BetterprotoBase
from grpclib.const import Cardinality, Handler

from orbit_lite.codec.generated import ServiceBase
from orbit_lite.errors import ConfigurationError, Executed, LoadShed
from orbit_lite.rpc import (
    AsgiServer,
    BlockingChannel,
    Cancelled,
    Channel,
    Deadline,
    DeadlineExceeded,
    Internal,
    NotFound,
    ResourceExhausted,
    Server,
    ServerCall,
    ServerConfig,
    UnknownError,
    current_call,
    current_deadline,
    deadline_scope,
    in_thread,
)
from orbit_lite.rpc.link.budget import CALL_BYTES
from orbit_lite.rpc.server.threads import pool
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub
from tests.helpers.echo import Service
from tests.helpers.loopback import listening
from tests.helpers.programs import run_python
from tests.helpers.waiting import settle, until

pytestmark = [pytest.mark.pypy, pytest.mark.repeated(by="variants")]

PATH = "/test.Service/Method"
UNARY = Cardinality.UNARY_UNARY
PATIENCE = 60


def service(function, kind=UNARY):
    """Return a service that maps a path directly to its method, as grpclib's plugin does."""
    return Service(in_thread(function), kind, message=bytes, path=PATH)


@asynccontextmanager
async def serving(*services, interceptors=(), **config):
    async with (
        listening(Server(services, interceptors=interceptors, config=ServerConfig(**config))) as server,
        Channel("127.0.0.1", server.port) as channel,
    ):
        yield server, channel


async def ask(channel, request=b"", kind=UNARY, **options):
    async with channel.request(PATH, kind, bytes, bytes, **options) as call:
        await call.send_message(request, end=True)
        return [reply async for reply in call]


async def test_forty_handlers_run_at_once_and_their_threads_end_with_the_server():
    together, threads = threading.Barrier(40, timeout=PATIENCE), set()

    def meet(request):
        threads.add(threading.current_thread())
        together.wait()
        return request

    requests = [b"%d" % number for number in range(120)]
    async with serving(service(meet)) as (_, channel):
        assert await asyncio.gather(*(ask(channel, one) for one in requests)) == [[one] for one in requests]
    assert len(threads) == 40
    await until(lambda: not any(thread.is_alive() for thread in threads))


async def test_an_idle_thread_ends_and_gives_its_place_back(monkeypatch):
    monkeypatch.setattr(pool, "_LINGER", 0.001)
    threads = []
    noting = service(lambda request: threads.append(threading.current_thread()) or request)
    async with serving(noting, max_threads=1) as (_, channel):
        for _ in range(3):
            assert await ask(channel, b"a") == [b"a"]
            await until(lambda: not threads[-1].is_alive())


async def test_a_thread_whose_caller_has_left_keeps_its_place_and_context_and_its_crash_is_logged(caplog):
    release, begun, seen = threading.Event(), [], []

    def block(request):
        begun.append(request)
        release.wait(PATIENCE)
        seen.append((current_call().method, current_deadline() is not None))
        raise ZeroDivisionError

    class Health(HealthBase):
        @in_thread
        def check(self, request):
            return HealthCheckResponse(status=1)

    async with serving(service(block), Health(), max_threads=1) as (server, channel):
        first = asyncio.create_task(ask(channel, b"first", timeout=PATIENCE))
        await until(lambda: begun)
        first.cancel()
        second = asyncio.create_task(ask(channel, b"second", timeout=PATIENCE))
        await until(lambda: server.in_flight == 2)
        second.cancel()
        await until(lambda: server.in_flight == 1)
        assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1
        assert not seen
        release.set()
        await until(lambda: "raise ZeroDivisionError" in caplog.text)
    assert (begun, seen) == ([b"first"], [(PATH, True)])


class Blocker:
    """A handler that waits for `release` if its request is b"block", and an interceptor. Both record their steps."""

    def __init__(self):
        self.release = threading.Event()
        self.steps = []

    def handle(self, request):
        self.steps.append(request)
        if request == b"block":
            self.release.wait(PATIENCE)
            self.steps.append("returned")
        return request

    @asynccontextmanager
    async def intercept(self, call):
        self.task = asyncio.current_task()
        try:
            yield
        finally:
            await asyncio.sleep(0.01)
            self.steps.append("exited")

    async def begin(self, channel):
        asking = asyncio.create_task(ask(channel, b"block"))
        await until(lambda: self.steps)
        return asking


@pytest.fixture
def blocker():
    blocker = Blocker()
    yield blocker
    blocker.release.set()


async def test_no_repeated_cancellation_lets_an_interceptor_exit_before_the_thread(blocker):
    async with serving(service(blocker.handle), interceptors=[blocker.intercept]) as (_, channel):
        asking = await blocker.begin(channel)
        for _ in range(3):
            blocker.task.cancel()
            await asyncio.sleep(0.01)
        blocker.release.set()
        with pytest.raises(Cancelled):
            await asking
    assert blocker.steps == [b"block", "returned", "exited"]


async def test_a_cancel_scope_of_anyio_waits_for_the_thread_without_keeping_the_loop_busy(blocker):
    scope = pytest.importorskip("anyio").CancelScope()

    @asynccontextmanager
    async def limit(call):
        with scope:
            yield
        raise DeadlineExceeded("too slow")

    async with serving(service(blocker.handle), interceptors=[blocker.intercept, limit]) as (_, channel):
        asking = await blocker.begin(channel)
        scope.cancel()
        await settle(100)
        cancellations = blocker.task.cancelling()
        blocker.release.set()
        with pytest.raises(DeadlineExceeded, match="too slow"):
            await asking
    assert cancellations == 1
    assert blocker.steps == [b"block", "returned", "exited"]


async def test_middleware_that_cancels_by_anyio_exits_after_the_thread(blocker):
    httpx = pytest.importorskip("httpx")
    cancelling = pytest.importorskip("anyio").CancelScope()

    async def app(scope, receive, send):
        with cancelling:
            await server(scope, receive, send)
        blocker.steps.append("exited")
        raise TimeoutError

    async with (
        AsgiServer([service(blocker.handle)], config=ServerConfig(cancel_grace=PATIENCE)) as server,
        httpx.AsyncClient(transport=httpx.ASGITransport(app), headers={"content-type": "application/proto"}) as client,
    ):
        asking = asyncio.create_task(client.post(f"http://localhost{PATH}", content=b"block"))
        await until(lambda: blocker.steps)
        cancelling.cancel()
        await settle(100)
        blocker.release.set()
        with pytest.raises(TimeoutError):
            await asking
    assert blocker.steps == [b"block", "returned", "exited"]


async def test_the_generator_of_an_interceptor_outlasts_the_handler_but_not_the_call(blocker):
    @in_thread
    def transaction():
        try:
            yield "begun"
            yield "committed"
        finally:
            blocker.steps.append("closed")

    stages = transaction()

    @asynccontextmanager
    async def intercept(call):
        blocker.steps.append(await anext(stages))
        yield
        assert "closed" not in blocker.steps
        blocker.steps.append(await anext(stages))

    async with serving(service(blocker.handle), interceptors=[intercept]) as (_, channel):
        assert await ask(channel, b"a") == [b"a"]
        assert blocker.steps == ["begun", b"a", "committed", "closed"]


async def test_interceptors_exit_when_a_stopping_server_gives_the_thread_up(blocker):
    before = asyncio.all_tasks()
    async with serving(service(blocker.handle), interceptors=[blocker.intercept], cancel_grace=0) as (_, channel):
        (await blocker.begin(channel)).cancel()
    assert blocker.steps == [b"block", "exited"]
    assert "in_thread" not in [task.get_name() for task in asyncio.all_tasks() - before]


def test_a_stuck_thread_does_not_keep_the_loop_of_a_mounted_server_from_ending(blocker, caplog):
    httpx = pytest.importorskip("httpx")
    server = AsgiServer([service(blocker.handle)], config=ServerConfig(cancel_grace=0.01))

    async def main():
        client = httpx.AsyncClient(transport=httpx.ASGITransport(server), headers={"content-type": "application/proto"})
        asking = asyncio.create_task(client.post(f"http://localhost{PATH}", content=b"block"))
        await until(lambda: blocker.steps)
        return asking

    assert asyncio.run(main()).cancelled()
    server.close()
    assert blocker.steps == [b"block"]
    assert caplog.text.count("still runs in its thread") == 1


@pytest.mark.slow
def test_a_loop_that_is_closed_right_after_a_call_reports_no_pending_task(caplog):
    httpx = pytest.importorskip("httpx")

    async def main():
        transport = httpx.ASGITransport(AsgiServer([service(bytes.upper)]))
        async with httpx.AsyncClient(transport=transport, headers={"content-type": "application/proto"}) as client:
            assert (await client.post(f"http://localhost{PATH}", content=b"a")).content == b"A"
        transport.app.close()

    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(main())
    gc.collect()
    assert "Task was destroyed" not in caplog.text


async def test_a_thread_whose_caller_has_left_keeps_no_stream_of_the_connection(blocker):
    async with serving(service(blocker.handle), max_concurrent_streams=1) as (_, channel):
        (await blocker.begin(channel)).cancel()
        await asyncio.sleep(0.05)
        assert await ask(channel, b"next") == [b"next"]
        assert "returned" not in blocker.steps
        blocker.release.set()


class HealthLike(HealthBase):
    """A generated service at a path that is not critical."""

    def __mapping__(self):
        return {"/test.Service/Check": super().__mapping__()["/grpc.health.v1.Health/Check"]}


class InThread(HealthLike):
    @in_thread
    def check(self, request):
        raise AssertionError


class PartlyInThread(HealthLike):
    async def check(self, request):
        return await InThread().check(request)


@pytest.mark.parametrize(("other", "executed"), [(InThread(), Executed.NO), (PartlyInThread(), Executed.MAYBE)])
async def test_a_shed_call_is_not_executed_unless_its_handler_has_begun(blocker, other, executed):
    async with serving(service(blocker.handle), other, max_threads=1, max_thread_wait=0.01) as (_, channel):
        asking = await blocker.begin(channel)
        for path, expected in (PATH, Executed.NO), ("/test.Service/Check", executed):
            with pytest.raises(LoadShed) as shed:
                await channel.unary_unary(path, b"", bytes)
            assert shed.value.executed is expected
        blocker.release.set()
        await asking
    assert blocker.steps == [b"block", "returned"]


# The largest request is ended. One of many frames must come first, or it may still be incomplete, and smaller.
@pytest.mark.parametrize(("size", "place"), [(30_000, 2), (100_000, 0)], ids=["in one frame", "in many frames"])
@pytest.mark.parametrize(("other", "executed"), [(InThread(), Executed.NO), (PartlyInThread(), Executed.MAYBE)])
async def test_a_request_counts_against_the_budget_while_it_waits_for_a_thread(blocker, other, executed, size, place):
    budget = 3 * (size + CALL_BYTES)  # the third request exceeds it only once it waits, too
    async with serving(service(blocker.handle), other, max_threads=1, max_waiting=budget) as (server, channel):
        asking = await blocker.begin(channel)
        largest = HealthCheckRequest(service="x" * (size + 100))
        waiting = []
        for count in range(3):
            await until(lambda count=count: server._calls.threads.waiting == count)
            is_largest = count == place
            call = (
                channel.unary_unary("/test.Service/Check", largest, bytes) if is_largest else ask(channel, bytes(size))
            )
            waiting.append(asyncio.ensure_future(call))
        with pytest.raises(ResourceExhausted, match="max_waiting") as refused:
            await waiting.pop(place)
        assert refused.value.executed is executed
        await until(lambda: server._calls.threads.waiting == 2)
        waiting.pop().cancel()
        await until(lambda: server._gate.load.size < 2 * size)
        blocker.release.set()
        await asyncio.gather(asking, *waiting)
        assert (server._gate.load.size, server._calls.threads.waiting) == (0, 0)


@pytest.mark.parametrize("clients", [1, 8])
async def test_a_batch_of_large_requests_waits_at_its_callers_and_delays_no_other_method(blocker, clients):
    class Asynchronous(HealthLike):
        async def check(self, request):
            return HealthCheckResponse()

    large, config = bytes(1_000_000), {"max_threads": 1, "max_waiting": 18_000_000}
    async with (
        serving(service(blocker.handle), Asynchronous(), **config) as (server, channel),
        AsyncExitStack() as stack,
    ):
        others = [await stack.enter_async_context(Channel("127.0.0.1", server.port)) for _ in range(clients - 1)]
        asking = await blocker.begin(channel)
        calls = [asyncio.create_task(ask(one, large)) for one in [channel, *others] * (24 // clients)]
        await until(lambda: len(server._calls) == 25 or any(call.done() for call in calls))
        await until(lambda: server._calls.threads.waiting >= 3)
        for _ in range(12):
            await channel.unary_unary("/test.Service/Check", HealthCheckRequest(service="x" * 1_000_000), bytes)
        calls.pop().cancel()
        blocker.release.set()
        await asking
        assert await asyncio.gather(*calls) == [[large]] * 23


@pytest.mark.parametrize(("size", "compression"), [(100_000, None), (1_000_000, "gzip")])
async def test_requests_that_cannot_be_held_back_keep_no_large_request_from_the_queue(blocker, size, compression):
    """They would pass it for as long as their callers keep sending."""
    small, large = bytes(size), Random(0).randbytes(300_000)
    async with (
        serving(service(blocker.handle), max_threads=1, max_waiting=12 * size) as (server, channel),
        Channel("127.0.0.1", server.port, compression=compression) as other,
    ):
        asking = await blocker.begin(channel)
        calls = asyncio.gather(*(ask(other, small) for _ in range(4)))
        await until(lambda: server._calls.threads.waiting == 4)
        late = asyncio.create_task(ask(channel, large))
        await until(lambda: server._calls.threads.waiting == 5)
        blocker.release.set()
        await asking
        assert (await calls, await late) == ([[small]] * 4, [large])


async def test_an_async_handlers_wait_for_a_thread_holds_back_no_request_that_needs_none(blocker):
    @in_thread
    def work():
        pass

    async def handler(stream):
        if (await stream.recv_message())[0]:
            await work()
        await stream.send_message(b"done")

    path, size = "/test.Service/Mixed", 1_000_000
    mixed = Service(handler, UNARY, message=bytes, path=path)
    async with serving(service(blocker.handle), mixed, max_threads=1, max_waiting=8 * size) as (server, channel):
        asking = await blocker.begin(channel)
        waiting = asyncio.gather(*(channel.unary_unary(path, b"\1" * size, bytes) for _ in range(2)))
        await until(lambda: server._calls.threads.waiting == 2)
        assert await channel.unary_unary(path, bytes(size), bytes) == b"done"
        assert blocker.steps == [b"block"]
        blocker.release.set()
        await asyncio.gather(asking, waiting)


async def test_the_large_requests_of_a_crowd_fit_while_one_of_each_client_does(blocker):
    large = bytes(500_000)
    async with (
        serving(service(blocker.handle), max_threads=1, max_waiting=8_000_000) as (server, channel),
        AsyncExitStack() as stack,
    ):
        crowd = [await stack.enter_async_context(Channel("127.0.0.1", server.port)) for _ in range(14)]
        asking = await blocker.begin(channel)
        calls = [asyncio.create_task(ask(one, large)) for one in crowd * 2]
        await until(lambda: server._calls.threads.waiting >= 4 and server._gate.load.reserve.lendable == 2_000_000)
        blocker.release.set()
        await asking
        assert await asyncio.gather(*calls) == [[large]] * 28


async def test_an_upload_that_has_its_thread_passes_the_requests_that_wait_for_it():
    large, path = bytes(1_000_000), "/test.Service/Upload"
    counting = in_thread(lambda parts: b"%d" % len(list(parts)))
    uploads = Service(counting, Cardinality.STREAM_UNARY, message=bytes, path=path)
    async with serving(service(bytes), uploads, max_threads=1, max_waiting=8_000_000) as (
        server,
        channel,
    ):
        async with channel.request(path, Cardinality.STREAM_UNARY, bytes, bytes, timeout=PATIENCE) as upload:
            await upload.send_message(large)
            await until(lambda: server._calls.threads.busy)
            calls = asyncio.gather(*(ask(channel, large) for _ in range(12)))
            await until(lambda: server._calls.threads.waiting >= 2)
            await upload.send_message(large, end=True)
            assert await upload.recv_message() == b"2"
        assert await calls == [[large]] * 12


async def test_a_request_that_has_got_its_thread_counts_no_more():
    releases = {b"first": threading.Event(), b"second": threading.Event()}
    holding = service(lambda name: releases[name].wait(PATIENCE) and name)
    async with serving(holding, max_threads=1) as (server, channel):
        calls = asyncio.gather(*(ask(channel, name) for name in releases))
        await until(lambda: server._calls.threads.waiting)
        assert server._gate.load.size > 0
        releases[b"first"].set()
        await until(lambda: server._gate.load.size == 0)
        releases[b"second"].set()
        assert await calls == [[b"first"], [b"second"]]


async def test_the_clean_up_of_a_shed_call_is_not_shed(blocker):
    @asynccontextmanager
    async def clean_up_in_thread(call):
        try:
            yield
        except LoadShed:
            asyncio.get_running_loop().call_later(0.05, blocker.release.set)
            await in_thread(blocker.handle)("cleaned")
            raise

    limits = {"max_threads": 1, "max_thread_wait": 0.01}
    async with serving(service(blocker.handle), interceptors=[clean_up_in_thread], **limits) as (_, channel):
        asking = await blocker.begin(channel)
        with pytest.raises(LoadShed):
            await ask(channel)
        await asking
    assert blocker.steps == [b"block", "returned", "cleaned"]


async def test_calls_that_expire_in_the_queue_cause_one_warning(blocker, caplog):
    async with serving(service(blocker.handle), max_threads=1) as (_, channel):
        asking = await blocker.begin(channel)
        async with asyncio.timeout(PATIENCE):
            while not caplog.text:
                await asyncio.gather(*[ask(channel, timeout=0.1) for _ in range(5)], return_exceptions=True)
        blocker.release.set()
        await asking
    assert caplog.text.count("set max_thread_wait") == 1


async def test_a_coroutine_opens_a_blocking_channel_for_the_threads():
    async with serving(service(bytes.upper)) as (supplier, _):
        async with (
            BlockingChannel("127.0.0.1", supplier.port) as blocking,
            serving(service(blocking.unary_unary(PATH))) as (_, channel),
        ):
            assert await ask(channel, b"a") == [b"A"]
            (thread,) = [thread for thread in threading.enumerate() if thread.name.endswith(f":{supplier.port}")]
        assert not thread.is_alive()


@pytest.mark.parametrize("base", [ServiceBase, BetterprotoBase])
async def test_a_generator_waits_for_its_reader_and_is_closed_in_its_own_thread(base, request):
    gc.disable()
    request.addfinalizer(gc.enable)
    threads, made = [], itertools.count()

    class Endless(base):
        @in_thread
        def replies(self, _):
            threads.append(threading.current_thread())
            try:
                for _ in made:
                    yield bytes(1 << 20)
            finally:
                threads.append(threading.current_thread())

        async def serve(self, stream):
            self.kept = self.replies(None)  # as on PyPy, nothing collects it
            await self._call_rpc_handler_server_stream(lambda _: self.kept, stream, None)

        def __mapping__(self):
            return {PATH: Handler(self.serve, Cardinality.UNARY_STREAM, bytes, bytes)}

    async with serving(Endless()) as (_, channel):
        async with channel.request(PATH, Cardinality.UNARY_STREAM, bytes, bytes) as call:
            await call.send_message(b"", end=True)
            await call.recv_message()
            await asyncio.sleep(0.2)
            await call.cancel()
        await until(lambda: len(threads) == 2)
    assert threads[0] is threads[1] is not threading.current_thread()
    assert next(made) < 40


async def test_requests_and_replies_alternate_and_a_broken_stream_does_not_look_complete(caplog):
    endings = []

    def echo(requests):
        try:
            yield next(requests)
            endings.append("reading")
            endings.append(list(requests))
        except Cancelled:
            endings.append("cancelled")
            raise

    async with serving(service(echo, Cardinality.STREAM_STREAM)) as (_, channel):
        async with channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes) as call:
            await call.send_message(b"a")
            assert await call.recv_message() == b"a"
            await until(lambda: endings)
            await call.cancel()
        await until(lambda: len(endings) == 2)
    assert endings == ["reading", "cancelled"]
    assert "handler failed" not in caplog.text


@pytest.mark.parametrize("size", [0, 10, 70_000])
async def test_a_thread_takes_only_the_requests_that_it_reads_and_keeps_their_order(size):
    requests = [bytes([number]) * size for number in range(30)]

    @in_thread
    def two_at_a_time(call):
        for _ in range(5):
            yield next(call) + next(call)

    async def handler(call):
        read = []
        async for pair in two_at_a_time(call):
            read += [pair, await anext(call)]
        await call.send_message(b"".join(read + [request async for request in call]))

    kind = Cardinality.STREAM_UNARY
    async with (
        serving(Service(handler, kind, message=bytes, path=PATH)) as (_, channel),
        channel.request(PATH, kind, bytes, bytes) as call,
    ):
        await call.send_all(requests)
        assert await call.recv_message() == b"".join(requests)


class Page:
    """A message that knows which thread has decoded it."""

    def __init__(self, data):
        if data == b"broken":
            raise ValueError("no page")
        self.data = data
        self.decoded_in = threading.current_thread()

    @classmethod
    def FromString(cls, data):  # noqa: N802  # protobuf's name
        return cls(data)


async def upload_pages(handler, pages, *, compression=None):
    """Send pages to a handler in a thread, and return the server's statistics of that method."""
    kind = Cardinality.STREAM_UNARY
    pages_service = SimpleNamespace(__mapping__=lambda: {PATH: Handler(in_thread(handler), kind, Page, bytes)})
    async with (
        listening(Server([pages_service])) as server,
        Channel("127.0.0.1", server.port, compression=compression) as channel,
        channel.request(PATH, kind, bytes, bytes) as call,
    ):
        await call.send_all(pages)
        await call.recv_message()
    return server.stats.method(PATH)


@pytest.mark.parametrize("compression", [None, "gzip"])
@pytest.mark.parametrize("size", [0, 10, 70_000])
async def test_an_upload_is_decoded_in_the_thread_that_reads_it(size, compression):
    sent = [bytes([number]) * size for number in range(30)]
    read = []

    def store(pages):
        read.extend((page.data, page.decoded_in is threading.current_thread()) for page in pages)
        return b""

    stats = await upload_pages(store, sent, compression=compression)
    assert read == [(data, True) for data in sent]
    assert stats.requests.count == len(sent)


@pytest.mark.parametrize("place", range(7))
async def test_a_thread_gets_the_requests_before_one_that_cannot_be_decoded(place):
    read = []

    def store(pages):
        for page in pages:
            read.append(page.data)  # noqa: PERF401  # the iterator raises

    with pytest.raises(Internal, match="the request cannot be decoded"):
        await upload_pages(store, [*[b"a"] * place, b"broken", b"b"])
    assert read == [b"a"] * place


async def test_a_thread_gets_the_requests_before_one_that_is_too_large():
    read = []

    def handler(requests):
        for request in requests:
            read.append(request)  # noqa: PERF402  # the iterator raises

    kind = Cardinality.STREAM_UNARY
    async with serving(service(handler, kind), max_message_size=2000) as (_, channel):
        with pytest.raises(ResourceExhausted):  # noqa: PT012  # either step may raise
            async with channel.request(PATH, kind, bytes, bytes) as call:
                await call.send_all([b"a", b"b", b"c", bytes(3000), b"d"])
                await call.recv_message()
    assert read == [b"a", b"b", b"c"]


@pytest.mark.parametrize("replies", [None, [b"a", b"b"]])
async def test_a_streaming_method_need_not_be_a_generator(replies):
    async with serving(service(lambda _: replies, Cardinality.UNARY_STREAM)) as (_, channel):
        assert await ask(channel, kind=Cardinality.UNARY_STREAM) == (replies or [])


@pytest.mark.parametrize("kind", Cardinality)
@pytest.mark.parametrize(
    ("raised", "got"), [(NotFound, NotFound), (StopIteration, UnknownError), (SystemExit, UnknownError)]
)
async def test_an_exception_ends_only_its_call(kind, raised, got):
    def fail(_):
        raise raised("why")

    async with serving(service(fail, kind), max_threads=1) as (_, channel):
        for _ in range(2):
            with pytest.raises(got):
                await ask(channel, kind=kind)


async def test_on_a_host_without_threads_the_error_says_so(monkeypatch, caplog):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    async with serving(service(bytes.upper), max_threads=1) as (_, channel):
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            with pytest.raises(ConfigurationError, match="in_thread needs a thread"):
                await ask(channel)
        assert await ask(channel, b"a") == [b"A"]
    assert "in_thread needs a thread" in caplog.text


def test_a_test_can_call_a_handler_without_a_server():
    assert asyncio.run(in_thread(threading.get_ident)()) != threading.get_ident()
    with deadline_scope(Deadline(time.monotonic())), pytest.raises(DeadlineExceeded):
        asyncio.run(in_thread(pytest.fail)("it has begun"))


@pytest.mark.slow
def test_a_handler_that_is_called_but_never_awaited_warns():
    @in_thread
    def delete(request):
        raise AssertionError

    def delete_all():
        delete(b"")
        gc.collect()

    with pytest.warns(RuntimeWarning, match="delete' was never awaited"):
        delete_all()


def test_an_async_def_is_refused():
    with pytest.raises(TypeError, match="remove `async`"):
        in_thread(ask)


async def test_a_plain_def_stays_on_the_loop_and_gets_advice_only_if_it_fails(caplog):
    class Health(HealthBase):
        def check(self, request):
            reply = HealthCheckResponse(status=1)
            return reply if request.service else asyncio.create_task(asyncio.sleep(0, reply))

    async with serving(Health()) as (_, channel):
        assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1
        assert "@in_thread" not in caplog.text
        with pytest.raises(UnknownError):
            await HealthStub(channel).check(HealthCheckRequest(service="a message"))
    assert "Health.check is a plain `def`" in caplog.messages[-1]


def test_a_plain_generator_is_refused_at_the_start():
    class Health(HealthBase):
        def watch(self, request):
            yield HealthCheckResponse()

    with pytest.raises(ConfigurationError, match=r"Health\.watch is a plain `def`"):
        Server([Health()])


DJANGO = """
import asyncio, sys
from django.conf import settings
from django.db import connection
from orbit_lite.rpc import in_thread

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": 600}})

@in_thread
def connect():
    connection.ensure_connection()
    return connection.cursor().db, connection.connection

wrapper, first = asyncio.run(connect())
assert asyncio.run(connect())[1] is first
wrapper.close_at = wrapper.settings_dict["CONN_MAX_AGE"] = 0
assert asyncio.run(connect())[1] is not first, "not closed before the handler"
assert wrapper.connection is None, "not closed after the handler"

import django
from django.utils import timezone, translation

django.setup()
locale = in_thread(lambda: (timezone.get_current_timezone_name(), translation.gettext("March")))
default = asyncio.run(locale())
with timezone.override(timezone.get_fixed_timezone(60)), translation.override("fr"):
    assert asyncio.run(locale()) == ("+0100", "mars")
assert asyncio.run(locale()) == default
"""


@pytest.mark.slow
def test_a_handler_has_djangos_time_zone_and_language_and_no_stale_connection(tmp_path):
    pytest.importorskip("django")
    run_python("-c", DJANGO, cwd=tmp_path)


async def test_a_guard_in_a_thread_can_be_tested_with_a_mock_of_its_call():
    call = create_autospec(ServerCall, instance=True)
    assert await in_thread(lambda given: given)(call) is call
