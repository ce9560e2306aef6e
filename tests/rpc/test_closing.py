"""`close` of a channel or a server acts at once. Awaiting its result also waits for the end."""

import asyncio
import gc
import shutil
import sys
import warnings
from contextlib import ExitStack

import pytest

from orbit_lite import OrbitError
from orbit_lite.rpc import AsgiServer, Channel, Server
from tests.helpers.echo import Service
from tests.helpers.loopback import listening
from tests.helpers.programs import run_python

PATH = "/shop.Stock/Wait"
PROGRAM = """
from orbit_lite.rpc import Channel, Server

class LoggedChannel(Channel):
    def close(self) -> None:
        super().close()

class LoggedServer(Server):
    def close(self) -> None:
        super().close()

class ForwardingServer(Server):
    def close(self) -> None:
        return super().close()  # type: ignore[no-any-return]  # no type allows both this and `await`

async def stop(channel: Channel, server: Server) -> None:
    channel.close()
    server.close()
    await channel.close()
    await server.close()
"""


class Stock(Service):
    def __init__(self):
        super().__init__(self.wait, message=bytes, path=PATH)
        self.has_begun = asyncio.Event()
        self.has_cleaned_up = False

    async def wait(self, call):
        self.has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            self.has_cleaned_up = True


@pytest.fixture(params=[Server, AsgiServer])
async def scene(request):
    """A service, its server, and a channel with a running call. That call must fail before the test ends."""
    stock = Stock()
    async with listening(request.param([stock])) as server, Channel("127.0.0.1", server.port) as channel:
        call = asyncio.ensure_future(channel.unary_unary(PATH, b"", bytes))
        await stock.has_begun.wait()
        yield stock, server, channel
        with pytest.raises(OrbitError):
            await call


@pytest.mark.parametrize("was_closed", [False, True])
async def test_awaiting_the_close_of_a_server_waits_for_handlers_and_connections(scene, was_closed):
    stock, server, _ = scene
    if was_closed:
        server.close()
    assert await server.close() is None
    assert stock.has_cleaned_up
    assert server.connections == 0


async def test_awaiting_the_close_of_a_channel_waits_for_its_connection(scene):
    _, _, channel = scene
    (connection,) = channel._orbit_connector.dialer.connections
    assert await channel.close() is None
    assert connection.has_closed


async def test_the_plain_calls_act_at_once_and_warn_of_nothing(scene):
    _, server, channel = scene
    (connection,) = channel._orbit_connector.dialer.connections
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", RuntimeWarning)
        channel.close()
        server.close()
        gc.collect(0)
    assert connection.ended
    assert "closed" in repr(server)
    assert caught == []


async def test_an_exit_that_returns_the_result_of_close_swallows_no_error(scene):
    _, server, channel = scene
    with pytest.raises(KeyError), ExitStack() as stack:  # noqa: PT012
        stack.push(lambda *_: server.close())
        stack.push(lambda *_: channel.close())
        raise KeyError


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "checker",
    [["mypy", "--strict", "--enable-error-code=unused-awaitable"], ["pyright", "--pythonpath", sys.executable]],
    ids=["mypy", "pyright"],
)
def test_a_type_checker_accepts_both_calls_and_an_override_that_returns_none(checker, tmp_path):
    pytest.importorskip(checker[0])
    if checker[0] == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    (tmp_path / "shop.py").write_text(PROGRAM, encoding="utf-8")
    run_python("-m", *checker, "shop.py", cwd=tmp_path)
