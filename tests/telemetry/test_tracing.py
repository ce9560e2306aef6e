"""Spans of the steps inside a node."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.telemetry import tracing

pytestmark = pytest.mark.quick


def test_without_opentelemetry_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracing, "_api", None)
    monkeypatch.setitem(sys.modules, "opentelemetry.context", None)
    with pytest.raises(ConfigurationError, match="pip install opentelemetry-sdk"):
        tracing.Tracing(0.5)
    with tracing.step("commit"):
        assert tracing.moment() is None


def test_steps_have_spans_only_within_a_trace(spans: Any) -> None:
    tracing.start()
    with tracing.step("alone"):
        assert tracing.present() is None
    with tracing.span("call"), tracing.step("commit"):
        trace_id, span_id = tracing.present() or ("", "")
    commit, call = spans.get_finished_spans()
    assert (commit.name, commit.parent.span_id, call.name) == ("commit", call.context.span_id, "call")
    assert (int(trace_id, 16), int(span_id, 16)) == (commit.context.trace_id, commit.context.span_id)


def test_what_several_traces_share_is_in_the_first_and_linked_to_the_others(spans: Any) -> None:
    tracing.start()
    moments = []
    for name in ("one", "two"):
        with tracing.span(name):
            moments.append(tracing.moment())
    with tracing.joint("entry", moments):
        since = tracing.moment()
    tracing.finished("fsync", 0.25, since)
    one, two, entry, fsync = spans.get_finished_spans()
    assert entry.parent.span_id == one.context.span_id
    assert [link.context.span_id for link in entry.links] == [two.context.span_id]
    assert fsync.parent.span_id == entry.context.span_id
    assert fsync.end_time - fsync.start_time == 250_000_000
    with tracing.joint("entry", []):
        assert tracing.moment() is None


def test_an_error_ends_its_span_with_its_code_and_without_its_text(spans: Any) -> None:
    tracing.start()
    with pytest.raises(ConfigurationError), tracing.span("call"):
        raise ConfigurationError("secret")
    (span,) = spans.get_finished_spans()
    assert span.attributes == {"error.type": ConfigurationError.orb_code}
    assert "secret" not in span.to_json()


def test_a_ratio_chooses_the_calls_that_begin_a_trace(spans: Any) -> None:
    assert not any(tracing.Tracing(0.0).wants() for _ in range(100))
    assert all(tracing.Tracing(1.0).wants() for _ in range(100))
    with tracing.span("call"):
        assert tracing.Tracing(0.0).wants()
