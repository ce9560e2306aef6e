"""The page that Prometheus reads, checked by Prometheus' own tools where they are installed."""

from __future__ import annotations

import math
import shutil
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.telemetry import Sample, expose
from orbit_lite.telemetry.metrics import CALLS, Histogram

pytestmark = pytest.mark.quick

OPENMETRICS = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4"


def duration(*seconds: float) -> Histogram:
    histogram = Histogram(CALLS)
    for one in seconds:
        histogram.record(one)
    return histogram


SAMPLES = [
    Sample("orbit_raft_term", 3),
    Sample("orbit_transport_requests_total", 7, {"endpoint": "http://a:1"}),
    Sample("rpc_server_call_duration_seconds", duration(0.005, 0.3, 20.0), {"rpc_method": "p.S/M"}),
    Sample("orbit_transport_requests_total", 8, {"endpoint": "http://b:1"}),
]


def test_plain_text_for_people_and_promtool() -> None:
    content_type, text = expose(SAMPLES)
    assert content_type == "text/plain; version=0.0.4; charset=utf-8"
    assert text.splitlines()[:7] == [
        "# TYPE orbit_raft_term gauge",
        "# HELP orbit_raft_term This node's Raft term, which grows with each election.",
        "orbit_raft_term 3",
        "# TYPE orbit_transport_requests_total counter",
        "# HELP orbit_transport_requests_total Attempts of calls to an endpoint.",
        'orbit_transport_requests_total{endpoint="http://a:1"} 7',
        'orbit_transport_requests_total{endpoint="http://b:1"} 8',
    ]


def test_openmetrics_for_who_accepts_it() -> None:
    content_type, text = expose(SAMPLES, OPENMETRICS)
    assert content_type == "application/openmetrics-text; version=1.0.0; charset=utf-8"
    assert "# TYPE orbit_transport_requests counter" in text
    assert "# UNIT rpc_server_call_duration_seconds seconds" in text
    assert text.endswith("# EOF\n")


def test_a_histogram_counts_what_did_not_exceed_each_bound() -> None:
    lines = expose(SAMPLES[2:3]).text.splitlines()
    buckets = [line.split(" ") for line in lines if "_bucket" in line]
    counts = {series.partition('le="')[2].rstrip('"}'): int(count) for series, count in buckets}
    assert list(counts)[:3] == ["0.005", "0.01", "0.025"]
    assert (counts["0.005"], counts["0.25"], counts["0.5"], counts["10.0"], counts["+Inf"]) == (1, 1, 2, 2, 3)
    assert lines[-2:] == [
        'rpc_server_call_duration_seconds_count{rpc_method="p.S/M"} 3',
        'rpc_server_call_duration_seconds_sum{rpc_method="p.S/M"} 20.305',
    ]


def test_a_node_without_samples_has_an_empty_page() -> None:
    assert expose([]).text == ""
    assert expose([], OPENMETRICS).text == "# EOF\n"


@given(st.text(), st.floats())
def test_prometheus_own_parsers_read_back_any_label_and_number(label: str, number: float) -> None:
    pytest.importorskip("prometheus_client")
    from prometheus_client import parser
    from prometheus_client.openmetrics import parser as openmetrics

    samples = [Sample("orbit_transport_connections", number, {"endpoint": label}), *SAMPLES]
    for families in (
        parser.text_string_to_metric_families(expose(samples).text),
        openmetrics.text_string_to_metric_families(expose(samples, OPENMETRICS).text),
    ):
        first = next(iter(families)).samples[0]
        assert first.labels == {"endpoint": label}
        assert first.value == number or (math.isnan(first.value) and math.isnan(number))
        assert {family.name for family in families} == {
            "orbit_raft_term",
            "orbit_transport_requests",
            "rpc_server_call_duration_seconds",
        }


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_promtool_finds_nothing_to_improve() -> None:
    found = subprocess.run(["promtool", "check", "metrics"], input=expose(SAMPLES).text, text=True, capture_output=True)
    assert (found.returncode, found.stdout + found.stderr) == (0, "")


def test_no_series_occurs_twice_when_the_samples_of_two_pools_are_exposed() -> None:
    states = [Sample("orbit_breaker_state", state, {"endpoint": "http://a:1"}) for state in (2, 1)]
    lines = [line for line in expose([*SAMPLES, *SAMPLES, *states]).text.splitlines() if not line.startswith("#")]
    values = dict(line.rsplit(" ", 1) for line in lines)
    assert len(values) == len(lines)
    assert values['orbit_transport_requests_total{endpoint="http://a:1"}'] == "14"
    assert values['rpc_server_call_duration_seconds_count{rpc_method="p.S/M"}'] == "6"
    assert values['orbit_breaker_state{endpoint="http://a:1"}'] == "2"
