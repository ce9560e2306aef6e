"""One side of the scenario `telemetry` as a process: orbit-lite without telemetry, with metrics, and with traces, too.

    python -m benchmarks.network.telemetry_side server

All modes are in one process, since two processes of the same program differ by more than we want to see. It answers
commands like side.py.
"""

from __future__ import annotations

import asyncio
import sys
import time
from random import random
from typing import Any

from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

from benchmarks import load, works
from benchmarks.contender import HOST
from benchmarks.network.orbit_side import SCHEMA, Health
from benchmarks.network.telemetry import MODES, OFF, SDK, TRACES
from benchmarks.side import serve, usage
from orbit_lite.rpc import ConnectionPool, PooledChannel, Server
from orbit_lite.rpc.tracing import CallTracing
from orbit_proto.orbit.shared import HealthServiceStub

#: Share of the calls that begin a trace.
RATIO = 0.01
TRACER = trace.get_tracer("bench")
ATTRIBUTES = {"rpc.system.name": "grpc", "rpc.method": "orbit.shared.HealthService/Check", "rpc.status_code": "OK"}


class Encoder(SpanExporter):  # type: ignore[misc]  # the SDK may be missing
    """Encodes spans as the exporter for OTLP does, and sends them nowhere: a receiver would need a processor."""

    def export(self, spans: Any) -> Any:
        encode_spans(spans).SerializeToString()
        return SpanExportResult.SUCCESS


def tracing(mode: str, ratio: float) -> CallTracing | None:
    return CallTracing(ratio) if mode == TRACES else None


class HealthWithSpans(Health):
    async def check(self, health_check_request: Any) -> Any:
        if random() < RATIO:
            TRACER.start_span("Check", attributes=ATTRIBUTES).end()
        return works.answer_tiny(SCHEMA, health_check_request)


class Servers:
    async def start(self) -> dict[str, int]:
        """Return the port of each mode."""
        self.servers = {
            mode: Server(
                [HealthWithSpans() if mode == SDK else Health()], count=mode != OFF, tracing=tracing(mode, 0.0)
            )
            for mode in MODES
        }
        for server in self.servers.values():
            await server.start(HOST, 0)
        return {mode: server.port or 0 for mode, server in self.servers.items()}


class Silent:
    """Stands for the histogram of a client that does not count: there is no option for that."""

    def record(self, seconds: float) -> None: ...


class Clients:
    async def connect(self, ports: dict[str, int]) -> None:
        self.pools = {mode: ConnectionPool(tracing=tracing(mode, RATIO)) for mode in ports}
        self.channels: dict[str, PooledChannel] = {}
        for mode, port in ports.items():
            self.channels[mode] = await self.pools[mode].get_connection(f"http://{HOST}:{port}")
            await self.run(mode, 1, 0.01)
        for stats in self.channels[OFF]._endpoint.durations._stats.methods.values():
            stats.latency = Silent()  # type: ignore[assignment]

    async def run(self, mode: str, in_flight: int, seconds: float) -> dict[str, float]:
        check = HealthServiceStub(self.channels[mode]).check
        makes_spans = mode == SDK

        async def tiny() -> None:
            if makes_spans and random() < RATIO:
                TRACER.start_span("Check", attributes=ATTRIBUTES).end()
            works.read_tiny(await check(works.make_tiny(SCHEMA), timeout=works.TIMEOUT))

        return await load.closed_loop([tiny], in_flight, seconds)


async def main() -> None:
    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(Encoder(), schedule_delay_millis=60_000))
    trace.set_tracer_provider(provider)

    async def flush() -> float:
        """Export the spans of a turn, so that no other turn pays for them. Return the CPU seconds of that."""
        before = time.process_time()
        provider.force_flush()
        return time.process_time() - before

    if sys.argv[1] == "server":
        await serve({"start": Servers().start, "usage": usage, "flush": flush})
    else:
        clients = Clients()
        await serve({"connect": clients.connect, "run": clients.run, "flush": flush})


if __name__ == "__main__":
    asyncio.run(main())
