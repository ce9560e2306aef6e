"""Spans of gRPC calls, as OpenTelemetry's SDK sees them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite.rpc import BalancedChannel, Channel, ConnectionPool, NotFound, RetryConfig, TransportConfig, Unavailable
from orbit_lite.rpc.tracing import CallTracing
from orbit_lite.telemetry import tracing
from tests.helpers.echo import exchange
from tests.rpc.web.hosting import both_carriers

PATH, NAME = "/test.Echo/Call", "test.Echo/Call"
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

pytest.importorskip("opentelemetry.sdk")


async def echo(stream: Any) -> None:
    async for message in stream:
        if message.value == "unknown":
            raise NotFound("no such thing")
        await stream.send_message(message)


@pytest.fixture
def traced(serve: Any) -> Callable[..., Any]:
    """Start a server whose calls are traced, if they come with a trace or at this ratio."""

    async def make(func: Any = echo, *, ratio: float = 0.0, decided_by: str = "", **options: Any) -> str:
        served = await serve(func, tracing=CallTracing(ratio, decided_by=decided_by), **options)
        return served.channel.endpoint.url

    return make


def told(span: Any) -> tuple[str, str, dict[str, Any]]:
    return span.kind.name, span.status.status_code.name, dict(span.attributes)


async def test_a_call_has_a_span_on_each_side(traced: Any, spans: Any) -> None:
    address = await traced()
    async with Channel.from_url(address, tracing=CallTracing(1.0)) as channel:
        await channel.unary_unary(PATH, StringValue("a"), StringValue)
        with pytest.raises(NotFound):
            await channel.unary_unary(PATH, StringValue("unknown"), StringValue)
    ok_there, ok, bad_there, bad = spans.get_finished_spans()
    server = {"rpc.system.name": "grpc", "rpc.method": NAME}
    client = {**server, "server.address": "127.0.0.1", "server.port": int(address.rpartition(":")[2])}
    assert {span.name for span in (ok_there, ok, bad_there, bad)} == {NAME}
    assert told(ok) == ("CLIENT", "UNSET", {**client, "rpc.status_code": "OK"})
    assert told(ok_there) == ("SERVER", "UNSET", {**server, "rpc.status_code": "OK"})
    assert told(bad) == ("CLIENT", "ERROR", {**client, "rpc.status_code": "NOT_FOUND", "error.type": "NOT_FOUND"})
    assert told(bad_there) == ("SERVER", "UNSET", {**server, "rpc.status_code": "NOT_FOUND"})  # the caller's mistake
    assert (ok.parent, ok_there.parent.span_id) == (None, ok.context.span_id)
    assert ok_there.context.trace_id == ok.context.trace_id != bad.context.trace_id


@both_carriers
async def test_each_retry_has_a_span_below_that_of_the_call(traced: Any, spans: Any) -> None:
    attempts = []

    async def busy_at_first(stream: Any) -> None:
        attempts.append(stream.metadata["traceparent"].split("-")[2])
        if len(attempts) < 3:
            raise Unavailable("busy")
        await echo(stream)

    address = await traced(busy_at_first)
    config = TransportConfig(retry_backoff_initial=0.0)
    retry = RetryConfig(idempotent_methods=frozenset({PATH}))
    async with ConnectionPool(config, retry=retry, tracing=CallTracing(1.0)) as pool:
        await pool.channel(address).unary_unary(PATH, StringValue("a"), StringValue)
    clients = [span for span in spans.get_finished_spans() if span.kind.name == "CLIENT"]
    *retries, call = clients
    assert [span.attributes["rpc.status_code"] for span in clients] == ["UNAVAILABLE", "OK", "OK"]
    assert {span.parent.span_id for span in retries} == {call.context.span_id}
    assert attempts == [f"{span.context.span_id:016x}" for span in (call, *retries)]


async def test_a_stream_has_a_span_that_ends_when_the_caller_leaves(traced: Any, spans: Any) -> None:
    from opentelemetry import trace

    address = await traced(cardinality=Cardinality.STREAM_STREAM)
    async with (
        Channel.from_url(address, tracing=CallTracing(1.0)) as channel,
        channel.request(PATH, Cardinality.STREAM_STREAM, StringValue, StringValue) as call,
    ):
        await call.send_message(StringValue("a"))
        await call.recv_message()
        assert not trace.get_current_span().is_recording()
        assert spans.get_finished_spans() == ()
    assert "CLIENT" in {told(span)[0] for span in spans.get_finished_spans()}


@both_carriers
async def test_a_server_continues_its_callers_trace(traced: Any, spans: Any) -> None:
    async with Channel.from_url(await traced()) as channel:
        await channel.unary_unary(PATH, StringValue("a"), StringValue, metadata={"traceparent": PARENT})
        await channel.unary_unary(PATH, StringValue("a"), StringValue)
    (span,) = spans.get_finished_spans()
    assert (f"{span.context.trace_id:032x}", f"{span.parent.span_id:016x}") == tuple(PARENT.split("-")[1:3])


@both_carriers
async def test_a_server_may_begin_traces_but_not_for_callers_that_have_decided(traced: Any, spans: Any) -> None:
    async with Channel.from_url(await traced(ratio=1.0, decided_by="orbit-cluster")) as channel:
        await channel.unary_unary(PATH, StringValue("a"), StringValue, metadata={"orbit-cluster": "default"})
        assert spans.get_finished_spans() == ()
        await channel.unary_unary(PATH, StringValue("a"), StringValue)
    (span,) = spans.get_finished_spans()
    assert span.parent is None


@both_carriers
async def test_without_tracing_a_trace_ends_here(serve: Any, spans: Any) -> None:
    served = await serve(echo)
    await served.unary("a", metadata={"traceparent": PARENT})
    assert spans.get_finished_spans() == ()


@both_carriers
async def test_the_attempts_of_a_balanced_call_have_a_common_parent(traced: Any, spans: Any) -> None:
    hedging = {"maxAttempts": 2, "hedgingDelay": "20s", "nonFatalStatusCodes": ["NOT_FOUND"]}
    config = {"methodConfig": [{"name": [{}], "hedgingPolicy": hedging}]}
    async with ConnectionPool(tracing=CallTracing(0.0)) as pool:
        channel = BalancedChannel(await traced(), service_config=config, pool=pool)
        with tracing.span("request"), pytest.raises(NotFound):
            await channel.unary_unary(PATH, StringValue("unknown"), StringValue)
    first, second, call, _ = (one for one in spans.get_finished_spans() if one.kind.name != "SERVER")
    assert first.parent.span_id == second.parent.span_id == call.context.span_id


@pytest.fixture(params=["channel", "pool", "balancer"])
async def connect(request):
    """A function that returns a channel to an address, which traces every call."""
    async with AsyncExitStack() as stack:
        pool = await stack.enter_async_context(ConnectionPool(tracing=CallTracing(1.0)))

        async def connect(address):
            if request.param == "pool":
                return pool.channel(address)
            if request.param == "balancer":
                return BalancedChannel(address, pool=pool)
            return await stack.enter_async_context(Channel.from_url(address, tracing=CallTracing(1.0)))

        yield connect


async def ask_once(channel):
    await channel.unary_unary(PATH, StringValue("a"), StringValue)


async def ask_for_stream(channel):
    await exchange(channel, StringValue("a"), Cardinality.UNARY_STREAM, path=PATH)


@pytest.mark.parametrize("ask", [ask_once, ask_for_stream])
async def test_the_span_of_a_cancelled_call_has_a_status(traced, spans, connect, ask):
    async def cancel_the_caller(stream):
        calling.cancel()
        await asyncio.Event().wait()

    calling = asyncio.create_task(ask(await connect(await traced(cancel_the_caller))))
    with pytest.raises(asyncio.CancelledError):
        await calling
    (span,) = (span for span in spans.get_finished_spans() if span.kind.name == "CLIENT")
    assert span.attributes["rpc.status_code"] == "CANCELLED"


@pytest.mark.parametrize("ask", [ask_once, ask_for_stream])
@pytest.mark.usefixtures("spans")
async def test_a_propagator_may_spell_its_header_with_capitals(traced, connect, ask, request):
    from opentelemetry import propagate

    class LikeXRay(propagate.composite.CompositePropagator):
        def inject(self, carrier, context=None, setter=None):
            carrier["X-Amzn-Trace-Id"] = "Root=1"

        def extract(self, carrier, context=None, getter=propagate.textmap.default_getter):
            extracted.append(getter.get(carrier, "X-Amzn-Trace-Id"))
            return context

    async def note(stream):
        received.append(stream.metadata["x-amzn-trace-id"])
        await echo(stream)

    received = []
    extracted = []
    request.addfinalizer(partial(propagate.set_global_textmap, propagate.get_global_textmap()))
    propagate.set_global_textmap(LikeXRay([]))
    await ask(await connect(await traced(note, ratio=1.0)))
    assert received == ["Root=1"]
    assert extracted == [["Root=1"]]


async def test_the_span_of_a_stream_that_is_cancelled_without_an_exception_says_so(traced, spans, connect):
    channel = await connect(await traced(lambda stream: asyncio.Event().wait()))
    async with channel.request(PATH, Cardinality.UNARY_STREAM, StringValue, StringValue) as call:
        await call.send_message(StringValue("a"), end=True)
        await call.cancel()
    (span,) = (span for span in spans.get_finished_spans() if span.kind.name == "CLIENT")
    assert span.attributes["rpc.status_code"] == "CANCELLED"
