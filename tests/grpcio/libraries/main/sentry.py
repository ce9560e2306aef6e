"""Sentry's integration makes a span on each side of a call. They stay in this process."""

import grpc
import pytest
import sentry_sdk
from sentry_sdk.integrations.grpc import GRPCIntegration
from sentry_sdk.transport import Transport


@pytest.fixture
def operations():
    """Return a function that lists the operations of the spans so far."""
    spans = []

    class Keep(Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                if item.type == "span":
                    spans.extend(item.payload.json["items"])

    def operations():
        sentry_sdk.flush()
        return [span["attributes"].get("sentry.op", {}).get("value") for span in spans]

    options = {"default_integrations": False, "auto_enabling_integrations": False, "traces_sample_rate": 1.0}
    sentry_sdk.init("http://key@127.0.0.1/1", transport=Keep, integrations=[GRPCIntegration()], **options)
    return operations


def test_sentry(operations, serve, echo):
    with sentry_sdk.start_span(name="test"), grpc.insecure_channel(serve(echo.add, None)) as channel:
        echo.use(channel)
    assert operations().count("grpc.client") == 3
    assert operations().count("grpc.server") == 2  # it traces no stream


async def test_sentry_aio(operations, echo):
    server = grpc.aio.server()
    with sentry_sdk.start_span(name="test"):
        async with grpc.aio.insecure_channel(await echo.start(server)) as channel:
            await echo.use_aio(channel)
    await server.stop(20)
    assert operations().count("grpc.client") == 3
    assert operations().count("grpc.server") == 2
