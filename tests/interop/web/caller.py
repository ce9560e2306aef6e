"""Our client, on CPython and in Pyodide. callers.js makes the same call with other clients."""

from probe_proto.probe import Reply, Request

from orbit_lite import Channel, OrbitError
from orbit_lite.rpc import Cardinality

CARDINALITIES = {"Get": Cardinality.UNARY_UNARY, "Watch": Cardinality.UNARY_STREAM}


async def call(*, url, method, action, text, timeout, cancels):
    """Make a call, and describe its outcome. With `cancels`, leave it after the first reply."""
    outcome = {"replies": [], "code": 0}
    options = {"timeout": timeout, "metadata": {"x-sent": "hello"}}
    try:
        async with (
            Channel.from_url(f"grpc-web+{url}") as channel,
            channel.request(f"/probe.Probe/{method}", CARDINALITIES[method], Request, Reply, **options) as stream,
        ):
            await stream.send_message(Request(action=action, text=text), end=True)
            async for reply in stream:
                outcome["replies"].append(reply.text)
                if cancels:
                    await stream.cancel()
    except OrbitError as error:
        return outcome | {"code": error.code.value, "message": error.message}
    return outcome | {
        "header": stream.initial_metadata.get("x-header"),
        "trailer": stream.trailing_metadata.get("x-trailer"),
    }
