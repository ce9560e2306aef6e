"""Clients survive the event loops of qasync, rloop and trio-asyncio, which `nox -s isolated` installs."""

import asyncio
import socket
import subprocess
import sys
from contextlib import closing
from importlib.util import find_spec

import pytest

from orbit_lite import Channel, OrbitNode, Server
from orbit_lite.errors import ConnectError
from tests.helpers.loopback import listening
from tests.laws.calls.server import ECHO, Service
from tests.node.client import on_other_loops
from tests.node.client.bell import Bell

pytestmark = pytest.mark.repeated(by="isolated")

#: rloop leaves sockets of its own unclosed.
WARNINGS = "-Walways::ResourceWarning", "-Wignore::ResourceWarning:rloop.loop"

#: A program of its own, since importing trio-asyncio changes asyncio. Arguments: `PORT PATH`.
UNREAD_REPLIES = """
import asyncio, sys, trio_asyncio
from grpclib.const import Cardinality
from orbit_lite import Channel, TransportConfig

async def read_late(channel, together):
    async with channel.request(sys.argv[2], Cardinality.UNARY_STREAM, bytes, bytes) as call:
        try:
            await call.send_message(bytes(30_000), end=True)
            await call.recv_initial_metadata()
        finally:
            await together.wait()
        return await call.recv_message()

async def main():
    async with Channel("127.0.0.1", int(sys.argv[1]), config=TransportConfig(max_waiting=1 << 20)) as channel:
        together = asyncio.Barrier(90)
        ends = await asyncio.gather(*[read_late(channel, together) for _ in range(90)], return_exceptions=True)
        print(sorted({type(end).__name__ for end in ends}), channel.connections_made)

trio_asyncio.run(trio_asyncio.aio_as_trio(main))
"""


@pytest.mark.slow
@pytest.mark.parametrize("runner", on_other_loops.RUNNERS)
async def test_each_loop_closes_its_connections_and_the_next_loop_works(runner):
    library = runner.partition("-")[0]
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    async with OrbitNode(port=0, actors=[Bell]) as node:
        command = (
            sys.executable,
            *WARNINGS,
            on_other_loops.__file__,
            runner,
            f"http://127.0.0.1:{node.server.port}",
        )
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=50)
    assert (done.returncode, done.stdout.split(), done.stderr) == (0, ["ding"] * 3, ""), done.stderr


def test_a_refused_dial_is_reported_on_a_loop_that_its_host_drives():
    """Under Qt's `exec`, the loop of qasync 0.24 is the running loop, although its `is_running` says otherwise."""

    class DrivenLoop(asyncio.SelectorEventLoop):
        def is_running(self):
            return False

    async def call(port):
        async with Channel("127.0.0.1", port) as channel:
            await channel.unary_unary(ECHO, b"", bytes, timeout=30)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with closing(DrivenLoop()) as loop, pytest.raises(ConnectError):
        loop.run_until_complete(call(port))


@pytest.mark.slow
async def test_unread_replies_over_the_budget_do_not_end_the_connection_on_trio():
    if find_spec("trio_asyncio") is None:
        pytest.skip("trio_asyncio is not installed")
    async with listening(Server([Service()])) as server:
        command = sys.executable, "-c", UNREAD_REPLIES, str(server.port), ECHO
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=50)
    assert (done.stdout, done.stderr) == ("['ResourceExhausted', 'bytes'] 1\n", "")
