"""Handlers with `in_thread`. tests/laws/serving/test_threads.py has what must hold on each way of serving."""

import asyncio
import gc
import itertools
import subprocess
import sys
import threading
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from betterproto.grpc.grpclib_server import ServiceBase as BetterprotoBase
from grpclib.const import Cardinality, Handler

from orbit_lite.codec.generated import ServiceBase
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import (
    Cancelled,
    Channel,
    Deadline,
    DeadlineExceeded,
    NotFound,
    Server,
    ServerConfig,
    UnknownError,
    current_call,
    current_deadline,
    deadline_scope,
    in_thread,
)
from orbit_lite.rpc.server._threads import pool
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub

pytestmark = pytest.mark.pypy

PATH = "/test.Service/Method"
UNARY = Cardinality.UNARY_UNARY
PATIENCE = 60


def service(function, kind=UNARY):
    """Return a service that maps a path directly to its method, as grpclib's plugin does."""
    return SimpleNamespace(__mapping__=lambda: {PATH: Handler(in_thread(function), kind, bytes, bytes)})


@asynccontextmanager
async def serving(*services, **config):
    async with Server(services, config=ServerConfig(**config)) as server:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            yield server, channel


async def ask(channel, request=b"", kind=UNARY, **options):
    async with channel.request(PATH, kind, bytes, bytes, **options) as call:
        await call.send_message(request, end=True)
        return [reply async for reply in call]


async def until(condition):
    async with asyncio.timeout(PATIENCE):
        while not condition():  # noqa: ASYNC110  # other threads change it
            await asyncio.sleep(0.001)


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
        for request in b"first", b"second":
            asking = asyncio.create_task(ask(channel, request, timeout=PATIENCE))
            await until(lambda: begun and server.in_flight)
            asking.cancel()
            await until(lambda: not server.in_flight)
        assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1
        assert not seen
        release.set()
        await until(lambda: "raise ZeroDivisionError" in caplog.text)
    assert (begun, seen) == ([b"first"], [(PATH, True)])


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


def test_a_plain_generator_gets_advice_at_the_start(caplog):
    class Health(HealthBase):
        def watch(self, request):
            yield HealthCheckResponse()

    Server([Health()])
    assert "Health.watch is a plain `def`" in caplog.text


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
"""


def test_stale_connections_of_django_are_closed_around_a_handler(tmp_path):
    pytest.importorskip("django")
    done = subprocess.run([sys.executable, "-c", DJANGO], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
