"""Datadog's integration makes a span on each side of a call. They stay in this process."""

import asyncio
import os
import socket
from queue import Queue

import grpc
import pytest


@pytest.fixture(scope="module")
def finished():
    """The spans that have ended."""
    spans = Queue()
    with socket.socket() as agent:  # it refuses all connections
        agent.bind(("127.0.0.1", 0))
        os.environ["DD_TRACE_AGENT_URL"] = f"http://127.0.0.1:{agent.getsockname()[1]}"
        import ddtrace.trace

        class Keep(ddtrace.trace.TraceFilter):
            def process_trace(self, trace):
                for span in trace:
                    spans.put(span)

        ddtrace.trace.tracer.configure(trace_processors=[Keep()])
        ddtrace.patch(grpc=True)
        yield spans


def check(finished):
    spans = [finished.get(timeout=20) for _ in range(6)]
    clients = [span for span in spans if span.get_tag("span.kind") == "client"]
    servers = [span for span in spans if span.get_tag("span.kind") == "server"]
    codes = sorted(span.get_tag("grpc.status.code") for span in clients)
    assert codes == ["StatusCode.NOT_FOUND", "StatusCode.OK", "StatusCode.OK"]
    assert {span.parent_id for span in servers} == {span.span_id for span in clients}
    assert [span.get_tag("error.message") for span in spans if span.error] == ["no such text"] * 2


def test_ddtrace(finished, serve, echo):
    with grpc.insecure_channel(serve(echo.add, None)) as channel:
        echo.use(channel)
        check(finished)


async def test_ddtrace_aio(finished, echo):
    server = grpc.aio.server()
    async with grpc.aio.insecure_channel(await echo.start(server)) as channel:
        await echo.use_aio(channel)
        await asyncio.to_thread(check, finished)
    await server.stop(None)
