"""Sentry and OpenTelemetry as a deployed program has them. They print their events and spans, and send nothing."""

import json
import os

import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from sentry_sdk.integrations.asyncio import AsyncioIntegration
from sentry_sdk.transport import Transport


def tell(kind, **facts):
    os.write(1, f"{kind} {json.dumps(facts)}\n".encode())  # one write, since workers share the output


class Events(Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            errors = [error["type"] for error in event.get("exception", {}).get("values", [])]
            tell("EVENT", errors=errors, user=event.get("user"), tags=event.get("tags"))


class Spans(SpanProcessor):
    def on_end(self, span):
        parent = span.parent and span.parent.span_id
        tell("SPAN", role=span.kind.name, trace=span.context.trace_id, id=span.context.span_id, parent=parent)


def watch(*, sees_tasks):
    sentry_sdk.init(transport=Events(), integrations=[AsyncioIntegration()] if sees_tasks else [])
    provider = TracerProvider()
    provider.add_span_processor(Spans())
    trace.set_tracer_provider(provider)
