"""Each limit of ServerConfig applies, or the reference says that it does not.

A caller that makes steady progress is never cut for being slow. A caller that has stalled gives its place back.

Each test names its settings by `@limit`. The table in the reference decides which of its cells are skipped.
"""

import asyncio
import dataclasses
import random
import re
import select
import ssl
import sys
import time
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import pytest
from grpclib.const import Cardinality

from orbit_lite.errors import Executed, LoadShed, OrbitError
from orbit_lite.rpc import Channel, ServerConfig
from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import UNARY
from tests.laws.serving.paced import PAUSE, PacedHttp, PacedNative
from tests.laws.serving.ways import PATIENCE, Served

pytestmark = pytest.mark.same_everywhere

APP = "limited:sizes"
REFERENCE = Path(__file__).parents[3] / "docs/reference/plain-http.md"
#: A row of its table: the settings, whether they apply under an ASGI server and on --http-port, and a note.
ROW = re.compile(r"^\| (`.*?) \| (yes|no) \| (yes|no) \|(.*)\|$", re.MULTILINE)
#: The settings that have a test. `report_load` is no limit, and other files of this folder check the others.
TESTED = {"report_load", "tcp_keepalive", "max_threads", "max_thread_wait"}
#: Replies that are larger than the buffers of a socket.
LARGE = {
    "one": {"kind": UNARY, "size": 8_000_000},
    "stream": {"kind": Cardinality.UNARY_STREAM, "size": 50_000, "replies": 160},
}
NAMES = count()

slow = pytest.mark.slow
each_large_reply = pytest.mark.parametrize("large", LARGE.values(), ids=LARGE)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how a connection's peer reads")


def stated_limits():
    rows = ROW.findall(REFERENCE.read_text("utf-8"))
    return {setting: row for settings, *row in rows for setting in re.findall(r"`(\w+)", settings)}


def limit(*settings, app="sizes", callers=None):
    """Declare a test of some settings, with an app of `limited`.

    Args:
        callers: the only callers to try, if the others differ in nothing that the test uses.
    """
    TESTED.update(settings)

    def declare(test):
        test.settings = settings
        test.callers = callers
        return pytest.mark.parametrize("app", [f"limited:{app}"], ids=[app])(test)

    return declare


@pytest.fixture(autouse=True)
def skip_as_the_reference_says(request):
    for setting in getattr(request.function, "settings", ()):
        way = request.getfixturevalue("way")
        if way == "grpclib":
            pytest.skip("grpclib's server takes no ServerConfig")
        under_asgi, on_port, note = stated_limits()[setting]
        if request.getfixturevalue("caller") != "native" and (under_asgi if way == "uvicorn" else on_port) == "no":
            pytest.skip(f"{setting} does not apply:{note}")


@pytest.fixture
def connect(caller):
    """A function that opens a connection to a server, for the rest of the test."""

    def connect(served):
        call = PacedNative(served.port, caller) if caller == "native" else PacedHttp(served.http_port, caller)
        return connections.enter_context(closing(call))

    with ExitStack() as connections:
        yield connect


@pytest.fixture
def begin(served, connect):
    """A function that begins a call on a new connection, and sends its request, or only `sent` bytes of it."""

    def begin(kind=UNARY, text="a", *, sent=None, timeout=None, **metadata):
        call = connect(served)
        call.name = next(NAMES)
        call.begin(kind, Note(text), {"name": call.name, **metadata}, timeout)
        call.send(sent)
        return call

    return begin


async def until_handler(served, call, event):
    await served.until(lambda: f"{call.name} {event}" in served.events)


def is_served(begin):
    with suppress(ConnectionError), closing(begin()) as call:
        return call.outcome().status == "OK"
    time.sleep(PAUSE)
    return False


def has_let_go(call):
    """Return whether the server's process has closed a socket. A caller that does not read cannot see that."""
    ports = f":{call.server_port:04X}", f":{call.socket.getsockname()[1]:04X}"
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text("ascii").splitlines()]
    return all(row[9] == "0" for row in sockets if (row[1][-5:], row[2][-5:]) == ports)  # no inode


def test_each_setting_has_a_row_in_the_reference_and_a_test():
    assert {field.name for field in dataclasses.fields(ServerConfig)} == set(stated_limits()) == TESTED, (
        "give each field of ServerConfig a row in docs/reference/plain-http.md, and a test with `@limit(FIELD)` here; "
        "name it in TESTED if it is no limit"
    )


# ---------------------------------------------------------------- sizes


@limit("max_message_size", "max_send_size")
async def test_a_message_may_reach_its_limit_but_not_exceed_it(cell, kind):
    async def status(request_bytes, reply_bytes):  # a Note has four bytes before its text
        return (
            await cell.call(kind, [Note("x" * (request_bytes - 4))], metadata={"size": str(reply_bytes - 4)})
        ).status

    assert await status(100_000, 120_000) == "OK"
    assert await status(100_001, 10) == await status(10, 120_001) == "RESOURCE_EXHAUSTED"


@limit("http2", callers=["native", "web"])
def test_headers_are_limited_by_the_settings(begin, way):
    assert begin(**{f"x-{number}": "x" for number in range(31)}).outcome().status == "RESOURCE_EXHAUSTED"
    if way != "uvicorn":  # its own limit comes first
        assert begin(cookie="x" * 35_000).outcome().status == "OK"
        assert begin(cookie="x" * 39_830).outcome().status == "RESOURCE_EXHAUSTED"


@limit("compression")
def test_a_reply_is_compressed_for_a_caller_that_accepts_it(begin):
    [reply] = begin(size=100_000, **{"grpc-accept-encoding": "gzip", "accept-encoding": "gzip"}).outcome().replies
    assert len(reply) < 1000


@limit("max_waiting")
async def test_unfinished_requests_stay_within_the_budget(served, begin):
    calls = [begin(text="x" * 60_000, sent=59_000) for _ in range(16)]

    def ended():
        events = served.events
        return [call for call in calls if f"{call.name} ended" in events]

    await served.until(ended)
    assert "max_waiting" in ended()[0].outcome().message


@limit("max_concurrent_streams", "max_unfinished", callers=["native", "web"])
def test_a_connection_announces_its_streams_and_their_shares_of_memory(begin):
    call = begin()
    call.outcome()
    assert call.h2.remote_settings.max_concurrent_streams == 20
    assert call.h2.remote_settings.initial_window_size == 100_000


@limit("max_unsent", callers=["native", "web"])
def test_a_call_waits_behind_unread_replies(served, begin):
    call = begin(size=110_000)
    call.h2.acknowledge_received_data = lambda *_: None
    while not call.received:
        call.read()
    call.begin(UNARY, b"", {"name": "behind"}, timeout=0.2)
    call.send()
    while call.read():
        pass
    assert "behind began" not in served.events


# ---------------------------------------------------------------- slow and stalled callers


@slow
@limit("receive_timeout", app="timeouts")
def test_a_steady_sender_is_served_and_a_stalled_sender_is_not(begin):
    stalled = begin(text="x" * 60_000, sent=30_000)
    steady = begin(text="x" * 60_000, sent=1500)
    while steady.unsent:
        time.sleep(PAUSE)
        steady.send(1500)
    assert steady.outcome().status == "OK"
    assert stalled.outcome().status == "DEADLINE_EXCEEDED"


@slow
@on_linux
@each_large_reply
@limit("stall_timeout", app="timeouts", callers=["native", "web", "connect"])
def test_a_steady_reader_gets_all(begin, way, large):
    call = begin(**large)
    reads_at_once = 16 if way == "uvicorn" else 1  # there, progress shows in steps of over a megabyte
    for _ in range(40):
        time.sleep(PAUSE)
        for _ in range(reads_at_once):
            call.read()
    assert call.outcome().status == "OK"
    assert len(call.received) > 8_000_000


@slow
@each_large_reply
@limit("stall_timeout", app="timeouts", callers=["native", "web", "connect"])
async def test_stalled_readers_give_their_places_back(served, begin, way, large):
    earlier = len(served.log)
    for call in [begin(**large), begin(**large)]:
        await until_handler(served, call, "ended")
    await served.until(lambda: is_served(begin))
    if way == "uvicorn":
        await served.until(lambda: served.log[earlier:].count("returned without completing response") == 2)
    else:
        assert "ERROR" not in served.log[earlier:].upper()


@slow
@on_linux
@limit("max_connection_idle", app="idle", callers=["native", "web"])
async def test_a_stalled_reader_loses_its_socket_once_its_call_has_ended(served, connect, begin, caller):
    call = connect(served)
    if caller == "native":
        call.open_windows()
    call.begin(Cardinality.UNARY_STREAM, b"", {"size": 500_000, "replies": 1000}, timeout=1)
    call.send()
    call.read()
    async with asyncio.timeout(PATIENCE / 2):
        while not has_let_go(call):
            if caller == "native":  # until its place is needed, an idle connection waits long for its unread bytes
                is_served(begin)
            await asyncio.sleep(PAUSE)


# ---------------------------------------------------------------- connections


@slow
@limit("max_connections", app="timeouts", callers=["native", "web"])
async def test_connections_are_limited_and_running_calls_keep_theirs(served, begin):
    running = [begin(sleep=PATIENCE), begin(sleep=PATIENCE)]
    for call in running:
        await until_handler(served, call, "began")
    for _ in range(3):  # each worker has its own limit
        with suppress(ConnectionError):
            begin(sleep=PATIENCE)
    await served.until(lambda: not is_served(begin))
    assert not [call for call in running if f"{call.name} ended" in served.events]


@slow
@limit("max_connection_idle", app="idle", callers=["native", "web"])
def test_a_connection_is_closed_when_idle_but_not_while_its_call_waits_for_the_reader(begin):
    call = begin(**LARGE["stream"])
    time.sleep(2.5)
    assert call.outcome().status == "OK"
    call.wait_closed()


@slow
@limit("max_connection_age", "max_connection_age_grace", app="aged", callers=["native", "web"])
async def test_an_old_connection_is_closed_under_its_call(served, begin):
    await until_handler(served, begin(sleep=3600), "ended")


@slow
@limit("keep_alive_interval", "keep_alive_timeout", app="pinging", callers=["native", "web"])
async def test_a_caller_that_answers_no_ping_loses_its_call(served, begin):
    await until_handler(served, begin(sleep=3600), "ended")


@pytest.fixture
def with_tls(way, app, authority, tmp_path):
    if way in ("server", "uvicorn"):
        pytest.skip("this way has no TLS here; tests/rpc checks the handshakes of a Server")
    own = authority.issue()
    with Served(way, app, tmp_path, options=["--certificate", own.certificate, "--key", own.key]) as served:
        yield served


@slow
@limit("handshake_timeout", app="brief_handshakes", callers=["native", "web"])
def test_a_handshake_that_stalls_is_dropped(with_tls, connect):
    assert select.select([connect(with_tls).socket], [], [], 9)[0]  # sooner than by default


@slow
@on_linux
@limit("stall_timeout", app="timeouts", callers=["web"])
async def test_tls_hides_neither_progress_nor_a_stall(with_tls, connect, authority):
    context = ssl.create_default_context(cafile=authority.roots)
    stalled = connect(with_tls)
    steady = connect(with_tls)
    for call in stalled, steady:
        call.socket = context.wrap_socket(call.socket, server_hostname="localhost")
        call.begin(UNARY, b"", {"size": 8_000_000})
        call.send()
    for _ in range(40):
        await asyncio.sleep(PAUSE)
        steady.read()
    assert steady.outcome().status == "OK"
    await with_tls.until(lambda: has_let_go(stalled))


@slow
@limit("max_handshakes", app="few_handshakes", callers=["native", "web"])
def test_surplus_handshakes_are_dropped(with_tls, connect):
    assert select.select([connect(with_tls).socket for _ in range(3)], [], [], PATIENCE)[0]


# ---------------------------------------------------------------- handlers


@slow
@limit("cancel_grace", callers=["native", "web"])
async def test_the_cleanup_of_a_cancelled_handler_has_its_grace(served, begin):
    call = begin(sleep=3600, cleanup=3, timeout=0.9)
    await until_handler(served, call, "began")
    call.close()
    await until_handler(served, call, "ended")
    assert f"{call.name} cleaned 0" in served.events
    assert f"{call.name} cleaned 2" not in served.events


@slow
@limit("max_queue_time", app="queued", callers=["native", "web"])
async def test_an_overloaded_server_sheds_calls(served, caller):
    async def call_until_shed():
        while not shed:
            # Calls over HTTP/1.1 that move in lockstep start in one turn of the server's loop, so it sees no wait.
            await asyncio.sleep(pauses.uniform(0, 0.3))
            try:
                await channel.unary_unary("/laws.Probe/UNARY_UNARY", Note(), Note, metadata={"block": "0.005"})
            except OrbitError as error:
                shed.append(error)

    shed, pauses = [], random.Random(0)
    url = f"http://127.0.0.1:{served.port}" if caller == "native" else f"grpc-web+http://127.0.0.1:{served.http_port}"
    async with asyncio.timeout(PATIENCE / 2), Channel.from_url(url) as channel:
        await asyncio.gather(*[call_until_shed() for _ in range(100)])
    assert "shedding calls" in served.log


@limit("max_concurrent_calls", app="capped", callers=["native", "web"])
async def test_a_cap_sheds_further_calls_but_no_critical_one(served, caller):
    def call(**metadata):
        return channel.unary_unary("/laws.Probe/UNARY_UNARY", Note(), Note, metadata=metadata)

    async def hold_a_place(**metadata):
        name = f"capped-{next(NAMES)}"
        task = asyncio.ensure_future(call(name=name, sleep="600", **metadata))
        holders[name] = task
        await served.until(lambda: f"{name} began" in served.events)

    if served.way == "workers" and caller != "native":
        pytest.skip("each worker has its own cap, and each of these calls may reach another worker")
    holders, critical = {}, {"orbit-critical": "1"}
    url = f"http://127.0.0.1:{served.port}" if caller == "native" else f"grpc-web+http://127.0.0.1:{served.http_port}"
    async with Channel.from_url(url) as channel:
        try:
            for metadata in (critical, {}, {}):
                await hold_a_place(**metadata)
            with pytest.raises(LoadShed, match="max_concurrent_calls, 2") as raised:
                await call(name="surplus")
            assert raised.value.executed is Executed.NO
            await call(**critical)
        finally:
            for task in holders.values():
                task.cancel()
            await asyncio.wait(holders.values())
        await served.until(lambda: all(f"{name} ended" in served.events for name in holders))
        await call()
    assert "surplus began" not in served.events
