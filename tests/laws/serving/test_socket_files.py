"""Law 6: a server takes over the path of a Unix socket, and removes the file only if no successor has taken it over."""

import asyncio
import errno
import os
import socket
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from orbit_lite import rpc
from tests import needs

pytestmark = needs.unix_sockets

PATH = Path("plugin.sock")


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a socket's whole path may have only about 100 bytes


async def server(running, *, kind=rpc.Server, drains=False):
    made = await running.enter_async_context(kind([]))
    await made.start(f"unix:{PATH}")
    if drains:
        running.push_async_callback(made.drain, 5)


async def grpcio(running):
    made = pytest.importorskip("orbit_lite.grpcio").server(None)
    made.add_insecure_port(f"unix:{PATH}")
    await asyncio.to_thread(made.start)
    running.push_async_callback(asyncio.to_thread, lambda: made.stop(5).wait())


async def aio(running, before_start=lambda: None):
    made = pytest.importorskip("orbit_lite.grpcio.aio").server()
    made.add_insecure_port(f"unix:{PATH}")
    before_start()
    await made.start()
    running.push_async_callback(made.stop, None)


#: Each starts a server on PATH, which stops with the exit stack.
STARTS = {
    "closed": server,
    "drained": partial(server, drains=True),
    "asgi": partial(server, kind=rpc.AsgiServer),
    "grpcio": grpcio,
    "aio": aio,
}


@pytest.fixture(params=STARTS)
def start(request):
    return STARTS[request.param]


def leave_a_file():
    """Replace PATH by the file of a socket that is closed, as after a crash."""
    PATH.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as crashed:
        crashed.bind(str(PATH))


async def connect():
    async with rpc.Channel(path=str(PATH)) as channel:
        await channel.connect()


async def test_a_server_starts_on_the_file_of_a_crash_and_removes_its_own(start):
    leave_a_file()
    async with AsyncExitStack() as running:
        await start(running)
        await connect()
    assert os.listdir() == []


async def test_a_stopping_server_leaves_the_file_of_its_successor(start):
    async with AsyncExitStack() as successor:
        async with AsyncExitStack() as predecessor:
            await start(predecessor)
            await start(successor)
        await connect()
    assert os.listdir() == []


async def test_the_drop_in_leaves_a_file_that_was_taken_over_before_its_start():
    async with AsyncExitStack() as running:
        await aio(running, before_start=leave_a_file)
    assert os.listdir() == [PATH.name]


async def test_a_server_finds_its_file_after_the_program_has_changed_its_folder(start):
    os.mkdir("other")
    async with AsyncExitStack() as running:
        await start(running)
        os.chdir("other")
        leave_a_file()
    assert os.listdir() == [PATH.name]
    assert os.listdir("..") == ["other"]


async def test_a_file_that_is_no_socket_is_not_replaced(start):
    PATH.write_bytes(b"data")  # noqa: ASYNC240
    async with AsyncExitStack() as running:
        with pytest.raises(OSError, match=r"plugin\.sock: .*no socket") as raised:
            await start(running)
    assert raised.value.errno == errno.EADDRINUSE
    assert PATH.read_bytes() == b"data"  # noqa: ASYNC240
