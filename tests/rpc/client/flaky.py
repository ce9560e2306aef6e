"""A service that fails at first, and the settings that retry its calls."""

from contextlib import AsyncExitStack

import pytest

from orbit_lite.rpc import RetryConfig, Server, TransportConfig, Unavailable
from tests.helpers.loopback import listening
from tests.rpc.client.blocking_echo import Echo

QUICK = TransportConfig(retry_backoff_initial=0.001)
IDEMPOTENT = RetryConfig(idempotent_methods={"/test.Echo/*"})


def service_config(**rules):
    return {"methodConfig": [{"name": [{"service": "test.Echo"}], **rules}]}


class Flaky(Echo):
    """Fails its first `failures` calls."""

    def __init__(self, failures=0):
        super().__init__()
        self.failures = failures
        self.calls = 0
        self.encodings = []

    def __mapping__(self):
        return {path: one._replace(func=self._flaky(one.func)) for path, one in super().__mapping__().items()}

    def _flaky(self, handler):
        async def handle(call):
            self.calls += 1
            self.encodings.append(dict(call.stream.head.fields).get("grpc-encoding"))
            if self.calls <= self.failures:
                raise Unavailable("the database is restarting")
            await handler(call)

        return handle


@pytest.fixture
async def serve():
    """Start a server for a service, and return its address."""
    async with AsyncExitStack() as stack:

        async def start(service, **options):
            server = await stack.enter_async_context(listening(Server([service], **options)))
            return f"127.0.0.1:{server.port}"

        yield start
