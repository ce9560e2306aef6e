"""A call and all its attempts are in one trace with the server's spans, and no span is doubled.

The drop-in has no spans of its own: OpenTelemetry's instrumentation for grpcio makes them, see tests/grpcio/libraries.
"""

import asyncio
import random
from collections import Counter
from contextlib import nullcontext

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite import OrbitError, rpc
from orbit_lite.rpc.tracing import CallTracing
from orbit_lite.telemetry import tracing
from tests.helpers.waiting import until
from tests.laws.neighbours.scene import CLIENTS, KINDS, PATHS, RETRYING, STUBS, WORD, cells, connect, kinds_of

pytest.importorskip("opentelemetry.sdk")

TRACED = [client for client in CLIENTS if client not in ("grpcio", "aio")]
ON_THE_LOOP = [client for client in TRACED if client != "blocking"]


def of_kind(spans, kind):
    return [span for span in spans.get_finished_spans() if span.kind.name == kind]


def endings(spans):
    """Return the status of each client span, and whether it is an error."""
    return [(span.attributes["rpc.status_code"], not span.status.is_ok) for span in of_kind(spans, "CLIENT")]


def failed(spans):
    return [span.name for span in spans.get_finished_spans() if not span.status.is_ok]


async def check_whole_trace(spans, attempts):
    await until(lambda: len(of_kind(spans, "SERVER")) >= attempts, within=20)  # the exporter tells nobody
    finished = spans.get_finished_spans()
    client_ids = sorted(span.context.span_id for span in of_kind(spans, "CLIENT"))
    assert len(client_ids) == attempts
    assert sorted(span.parent.span_id for span in of_kind(spans, "SERVER")) == client_ids
    assert len({span.context.trace_id for span in finished}) == 1
    parents = [span.parent and span.parent.span_id for span in finished]
    assert parents.count(None) == 1
    assert set(parents) <= {None, *(span.context.span_id for span in finished)}


@pytest.mark.parametrize(("client", "stub"), cells(TRACED))
async def test_each_attempt_has_one_span_in_the_trace_of_its_call(echo, spans, client, stub):
    call = await connect(echo, client, stub, tracing=CallTracing(1.0))
    for kind in kinds_of(client):
        for has_outer_span in (False, True):
            for refusals in (0, 2) if client in RETRYING else (0,):
                spans.clear()
                echo.attempts, echo.refusals = 0, refusals
                with tracing.span("checkout") if has_outer_span else nullcontext():
                    assert await call(kind, [WORD], 20) == [WORD]
                assert endings(spans)[-1:] == [("OK", False)], (kind, has_outer_span, refusals)
                await check_whole_trace(spans, attempts=refusals + 1)


@pytest.mark.parametrize("stub", ["ours", "request"])
@pytest.mark.parametrize("client", RETRYING)
async def test_a_call_is_sampled_once_for_all_its_attempts(echo, spans, client, stub):
    sampler = CallTracing(0.5)
    sampler._draw = random.Random(1).random
    call = await connect(echo, client, stub, tracing=sampler)
    for kind in KINDS:
        spans.clear()
        for _ in range(4):
            echo.attempts, echo.refusals = 0, 1
            await call(kind, [WORD], 20)
        assert set(Counter(span.context.trace_id for span in of_kind(spans, "CLIENT")).values()) <= {2}


@pytest.mark.parametrize("stub", STUBS)
async def test_a_hedge_that_loses_is_no_error(echo, spans, stub):
    call = await connect(echo, "hedged", stub, tracing=CallTracing(1.0), delay="0.05s")
    echo.stalls = 2
    await call("unary_unary", None, 20)
    await check_whole_trace(spans, attempts=3)
    assert sorted(endings(spans)) == [("CANCELLED", False), ("CANCELLED", False), ("OK", False)]
    assert failed(spans) == []


@pytest.mark.parametrize(("client", "stub"), cells(ON_THE_LOOP))
async def test_the_callers_own_cancellation_is_no_error(echo, spans, client, stub):
    call = await connect(echo, client, stub, tracing=CallTracing(1.0))
    echo.stalls = 100
    for kind in kinds_of(client):
        spans.clear()
        echo.has_stalled.clear()
        calling = asyncio.create_task(call(kind, [WORD], 20))
        await echo.has_stalled.wait()
        calling.cancel()
        await asyncio.wait([calling])
        assert (endings(spans), failed(spans)) == ([("CANCELLED", False)], []), kind


@pytest.mark.parametrize(("client", "stub"), cells(TRACED))
async def test_a_call_that_reaches_no_server_has_a_failed_span(echo, spans, client, stub):
    call = await connect(echo, client, stub, tracing=CallTracing(1.0))
    await echo.stop()
    for kind in kinds_of(client):
        spans.clear()
        with pytest.raises(OrbitError) as failure:
            await call(kind, [WORD], 0.1)
        (root,) = (span for span in spans.get_finished_spans() if span.parent is None)
        assert (root.attributes["rpc.status_code"], root.status.is_ok) == (failure.value.code.name, False), kind


@pytest.fixture(params=["channel", "pool", "balanced", "hedged"])
async def channel(request, echo):
    await echo.start()
    get_channel = await CLIENTS[request.param](echo, lambda channel: channel, tracing=CallTracing(1.0))
    return get_channel()


@pytest.mark.parametrize("kind", KINDS)
async def test_a_span_has_the_status_of_its_own_call(echo, spans, channel, kind):
    async def fail_in_block(*, reads):
        async with channel.request(PATHS[kind], KINDS[kind], StringValue, StringValue) as call:
            await call.send_message(WORD, end=True)
            await (call.recv_trailing_metadata() if reads else echo.has_stalled.wait())
            raise rpc.NotFound("the error of another call")

    with pytest.raises(rpc.NotFound):
        await fail_in_block(reads=True)
    echo.stalls = 100
    with pytest.raises(rpc.NotFound):
        await fail_in_block(reads=False)
    assert (endings(spans), failed(spans)) == ([("OK", False), ("CANCELLED", False)], [])

    echo.refusals = 100
    async with channel.request(PATHS[kind], KINDS[kind], StringValue, StringValue) as call:
        await call.send_message(WORD, end=True)
        with pytest.raises(rpc.Unavailable):  # its block ends without an error
            await call.recv_message()
    assert endings(spans)[-1] == ("UNAVAILABLE", True)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_request_that_cannot_be_sent_is_the_calls_own_error(spans, channel, kind):
    with pytest.raises(rpc.ResourceExhausted):
        async with channel.request(PATHS[kind], KINDS[kind], StringValue, StringValue) as call:
            await call.send_message(StringValue("x" * 200_000), end=True)
    assert endings(spans) == [("RESOURCE_EXHAUSTED", True)]
