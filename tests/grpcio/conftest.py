"""grpcio is the oracle: a test with `sides` runs with each implementation as the client, and as the server."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest

import orbit_lite.grpcio

pytestmark = pytest.mark.pypy


class Sides:
    """Serves one function as /test.Any/Do, and calls it. Its messages are bytes."""

    def __init__(self, client, server, stack):
        self.client, self.server, self.stack = client, server, stack
        self.pool = stack.enter_context(ThreadPoolExecutor(4))

    def handlers(self, behavior, shape="unary_unary", *converters):
        handler = getattr(self.server, f"{shape}_rpc_method_handler")(behavior, *converters)
        return [self.server.method_handlers_generic_handler("test.Any", {"Do": handler})]

    def serve(self, *method, at="127.0.0.1:0", credentials=None, **options):
        server = self.running = self.server.server(self.pool, self.handlers(*method), **options)
        self.port = server.add_secure_port(at, credentials) if credentials else server.add_insecure_port(at)
        server.start()
        self.stack.callback(server.stop, None)
        return self.port

    def stub(self, shape="unary_unary", *converters, target=None, credentials=None, **options):
        target, grpc = target or f"127.0.0.1:{self.port}", self.client
        pairs = [(f"grpc.{name}", value) for name, value in (options | {"use_local_subchannel_pool": 1}).items()]
        channel = (
            grpc.secure_channel(target, credentials, pairs) if credentials else grpc.insecure_channel(target, pairs)
        )
        self.channel = self.stack.enter_context(channel)
        return getattr(channel, shape)("/test.Any/Do", *converters)

    def method(self, behavior, shape="unary_unary", **options):
        self.serve(behavior, shape, **options)
        return self.stub(shape)

    def failure(self, function, *args, **options):
        """Return the name of the status that the function raises, and its details."""
        with pytest.raises(self.client.RpcError) as caught:
            function(*args, **options)
        self.error = caught.value
        return self.error.code().name, self.error.details()


class AioSides(Sides):
    async def method(self, behavior, shape="unary_unary", around=None, **options):
        server = self.running = self.server.aio.server(self.pool, self.handlers(behavior, shape), **options)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.stack.push_async_callback(server.stop, None)
        channel = self.client.aio.insecure_channel(f"127.0.0.1:{port}", interceptors=around)
        self.channel = await self.stack.enter_async_context(channel)
        return getattr(channel, shape)("/test.Any/Do")

    async def failure(self, awaitable):
        with pytest.raises(self.client.aio.AioRpcError) as caught:
            await awaitable
        self.error = caught.value
        return self.error.code().name, self.error.details()


CROSSED = [pytest.param(names, marks=pytest.mark.server) for names in ("ours-theirs", "theirs-ours", "theirs-theirs")]


@pytest.fixture(params=["ours-ours", *CROSSED])
def implementations(request):
    return [orbit_lite.grpcio if name == "ours" else pytest.importorskip("grpc") for name in request.param.split("-")]


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    for name in ("grpc_proxy", "https_proxy", "http_proxy", "no_grpc_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def sides(implementations):
    with ExitStack() as stack:
        yield Sides(*implementations, stack)


@pytest.fixture
def ours():
    with ExitStack() as stack:
        yield Sides(orbit_lite.grpcio, orbit_lite.grpcio, stack)


@pytest.fixture
async def aio(implementations):
    async with AsyncExitStack() as stack:
        yield AioSides(*implementations, stack)
