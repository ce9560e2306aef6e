"""Law 6 on a Unix socket: each way of serving tells who calls, sets the permissions, and takes over without a gap.

`test_socket_files.py` has the laws of the socket's file for servers within a program.
"""

import asyncio
import os
import signal
import socket
import stat
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count
from pathlib import Path

import pytest
from grpclib.const import Cardinality

from orbit_lite import rpc
from orbit_lite.errors import ConfigurationError
from orbit_lite.security import PemCredentials
from tests import needs
from tests.laws.serving.apps.probe import Note, Probe
from tests.laws.serving.callers import Cell
from tests.laws.serving.ways import Served

pytestmark = needs.unix_sockets

SLOW_WAYS = {"uvicorn", "run", "workers"}
PATH = "sockets/plugin.sock"
commands = pytest.mark.parametrize("command", [pytest.param(way, marks=pytest.mark.slow) for way in ("run", "workers")])


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a socket's whole path may have only about 100 bytes
    os.mkdir("sockets")


def plugin(way, name="first", app="plugin:app", **options):
    """Return a server for PATH that runs in the new folder `name`."""
    os.mkdir(name)
    return Served(way, app, Path(name), **{"bind": f"unix:../{PATH}", **options})


async def call(channel, text=""):
    """Return the pid of the process that answers."""
    async with channel.request("/laws.Probe/UNARY_UNARY", Cardinality.UNARY_UNARY, Note, Note) as stream:
        await stream.send_message(Note(text), end=True)
        return int((await stream.recv_message()).text)


async def call_anew():
    async with rpc.Channel(path=PATH) as channel:
        return await call(channel)


async def is_served_by(served):
    return os.getpgid(await call_anew()) == served.process.pid


def permissions():
    return stat.S_IMODE(os.stat(PATH).st_mode)


# ---------------------------------------------------------------- the caller


async def test_a_guard_sees_the_process_of_its_caller(way):
    if way == "uvicorn":
        pytest.skip("an ASGI server does not tell")
    with plugin(way) as served:
        await call_anew()
    assert served.events[0] == f"guard {os.geteuid()} {os.getegid()} {os.getpid()}"


@commands
async def test_a_caller_of_the_http_port_has_no_process(command):
    with plugin(command, options=["--insecure"]) as served:
        async with Cell(served, "connect") as cell:
            assert (await cell.call()).status == "OK"
    assert served.events[0] == "guard None None None"


@pytest.mark.parametrize("address", [f"unix:{PATH}", "127.0.0.1:0"])
@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_handler_sees_a_process_only_on_a_unix_socket(address, has_tls, authority):
    class Telling(Probe):
        async def handle(self, stream):
            peer = rpc.current_call().peer
            seen.append((peer.uid, peer.gid, peer.pid))
            await stream.send_message(Note("0"))

    seen = []
    credentials = None
    if has_tls:
        issued = authority.issue()
        own = {"certificate": issued.certificate.read_bytes(), "key": issued.key.read_bytes()}
        credentials = PemCredentials(**own, roots=authority.roots.read_bytes())
    async with rpc.Server([Telling()]) as server:
        await server.start(address, ssl=credentials)
        async with rpc.Channel(server.addresses[0].replace("127.0.0.1", "localhost"), ssl=credentials) as channel:
            await call(channel)
    assert seen == [(os.geteuid(), os.getegid(), os.getpid()) if "unix" in address else (None, None, None)]


# ---------------------------------------------------------------- permissions


@pytest.mark.parametrize("mode", [0o600, 0o666])
async def test_a_socket_has_its_permissions_before_it_listens(mode, monkeypatch):
    def listen(sock, backlog, listen=socket.socket.listen):
        seen.add(permissions())
        listen(sock, backlog)

    seen = set()
    monkeypatch.setattr(socket.socket, "listen", listen)
    async with rpc.Server([]) as server:
        await server.start(f"unix:{PATH}", mode=mode)
    assert seen == {mode}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"path": PATH, "mode": 660}, "such as 0o660"),
        ({"path": PATH, "mode": "660"}, "such as 0o660"),
        ({"path": "\0abstract", "mode": 0o600}, "only a file has permissions"),
        ({"host": "127.0.0.1:0", "mode": 0o600}, "needs the path of a Unix socket"),
    ],
)
async def test_permissions_that_cannot_apply_are_refused(arguments, message):
    async with rpc.Server([]) as server:
        with pytest.raises(ConfigurationError, match=message):
            await server.start(**arguments)
        assert server.addresses == ()


@commands
@pytest.mark.parametrize("options", [[], ["--socket-mode=600"]])
async def test_the_http_port_serves_only_metrics_since_it_has_no_permissions(command, options):
    with plugin(command, options=options) as served:
        for caller in ("connect", "web"):
            async with Cell(served, caller) as cell:
                outcome = await cell.call()
            assert outcome.status == "PERMISSION_DENIED"
        assert served.events == []
        await call_anew()
        with closing(HTTPConnection("127.0.0.1", served.http_port)) as connection:
            connection.request("GET", "/metrics")
            assert b"laws.Probe" in connection.getresponse().read()


# ---------------------------------------------------------------- orbit-lite run


@commands
async def test_a_command_starts_on_the_file_of_a_crash_with_its_permissions_and_removes_its_own(command):
    with socket.socket(socket.AF_UNIX) as crashed:
        crashed.bind(PATH)
    with plugin(command, options=["--socket-mode=606"]) as served:
        assert await is_served_by(served)
        assert (served.port, permissions()) == (None, 0o606)
        assert f'"url": "unix:../{PATH}"' in served.log
        assert served.stop() == 0
    assert os.listdir("sockets") == []


@commands
def test_a_command_does_not_replace_a_file_that_is_no_socket(command):
    Path(PATH).write_bytes(b"data")
    with pytest.raises(AssertionError, match=f"cannot listen on ../{PATH}: a file that is no socket"), plugin(command):
        pass
    assert os.listdir("sockets") == ["plugin.sock"]
    assert Path(PATH).read_bytes() == b"data"


@commands
def test_a_command_refuses_a_path_that_is_too_long_to_call(command):
    with pytest.raises(AssertionError, match="too long"), plugin(command, bind=f"unix:../sockets/{'s' * 110}"):
        pass
    assert os.listdir("sockets") == []


@commands
async def test_a_relative_path_stays_where_it_was_if_the_services_change_the_folder(command, tmp_path):
    if len(f"{tmp_path}/first/../{PATH}") > 100:
        pytest.skip("the whole path is too long for a socket")
    served = plugin(command, app="plugin:in_another_folder")
    os.mkdir("first/other")
    with served:
        assert await is_served_by(served)


@commands
async def test_a_successor_that_is_starting_or_has_failed_leaves_the_path_to_its_predecessor(command):
    with plugin(command) as first:
        second = plugin(command, "second", "plugin:held_up")
        starting = asyncio.create_task(asyncio.to_thread(second.__enter__))
        try:
            await first.until(lambda: os.path.exists("second/events") and second.events)
            assert await is_served_by(first)
        finally:
            Path("second/fail").write_bytes(b"fail")  # noqa: ASYNC240
            os.rename("second/fail", "second/go")
            with pytest.raises(AssertionError, match="no database"):
                await starting
        assert await is_served_by(first)
        assert os.listdir("sockets") == ["plugin.sock"]


@pytest.mark.slow
async def test_a_worker_that_ends_leaves_the_socket_to_the_others_and_to_its_replacement():
    with plugin("workers") as served:
        os.kill(await call_anew(), signal.SIGTERM)
        await served.until(lambda: served.log.count(" is process ") == 3)
        assert await is_served_by(served)


@commands
async def test_two_overlapping_commands_lose_no_call_of_a_client_with_retries(command):
    numbers = count()
    answered = {}  # the pid that has answered each number

    async def keep_calling(pool):
        while not has_ended.is_set():
            number = next(numbers)
            if pool is not None:
                answered[number] = await call(pool.channel(f"unix:{PATH}"), str(number))
            else:  # as a short program does, which connects for one call
                async with rpc.ConnectionPool() as own:
                    answered[number] = await call(own.channel(f"unix:{PATH}"), str(number))

    async def more_calls():
        wanted = len(answered) + 20
        await first.until(lambda: len(answered) >= wanted)

    has_ended = asyncio.Event()
    with ExitStack() as running:
        first = running.enter_context(plugin(command))
        async with rpc.ConnectionPool() as pool, asyncio.TaskGroup() as callers:
            for used in (pool, pool, pool, None):
                callers.create_task(keep_calling(used))
            await more_calls()
            second = await asyncio.to_thread(running.enter_context, plugin(command, "second"))
            await more_calls()
            assert await asyncio.to_thread(first.stop) == 0
            await more_calls()
            has_ended.set()
        assert await is_served_by(second)
    calls = [event.split()[1] for event in first.events + second.events if event.startswith("call ") and event[5:]]
    assert sorted(map(int, calls)) == sorted(answered)  # none has run twice
