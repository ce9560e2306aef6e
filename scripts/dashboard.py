"""Write docs/operations/dashboard.json, the dashboard for Grafana.

Run it after you change the tables below: .venv/bin/python scripts/dashboard.py
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, NamedTuple

FILE = Path(__file__).resolve().parent.parent / "docs" / "operations" / "dashboard.json"

WIDTH, HEIGHT = 24, 8
_DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}


class Panel(NamedTuple):
    """A chart. queries: each line's legend → its query; `@` means the chosen nodes. unit: in Grafana's words."""

    title: str
    unit: str
    queries: dict[str, str]


def quantile(metric: str, by: str, part: float = 0.99) -> str:
    """Return the query for a percentile of a histogram."""
    return f"histogram_quantile({part}, sum by (le, {by}) (rate({metric}_bucket{{@}}[$__rate_interval])))"


def rate(metric: str, by: str, labels: str = "") -> str:
    """Return the query for how much a counter grows in a second."""
    return f"sum by ({by}) (rate({metric}{{@{labels}}}[$__rate_interval]))"


CALL, SERVED = "orbit_actor_call_duration_seconds", "rpc_server_call_duration_seconds"
ROWS: dict[str, list[Panel]] = {
    "Cluster": [
        Panel("Nodes that know the leader", "short", {"nodes": "sum(orbit_raft_has_leader{@})"}),
        Panel("Leader", "short", {"{{instance}}": "orbit_raft_is_leader{@} == 1"}),
        Panel("New leaders in a day", "short", {"{{instance}}": "changes(orbit_raft_term{@}[1d])"}),
    ],
    "Actors": [
        Panel("Calls a second", "ops", {"{{method}}": rate(f"{CALL}_count", "method")}),
        Panel("Duration of calls, 99th percentile", "s", {"{{method}}": quantile(CALL, "method")}),
        Panel(
            "Failed calls a second",
            "ops",
            {"{{method}} {{error_type}}": rate(f"{CALL}_count", "method, error_type", ', error_type!=""')},
        ),
        Panel("Active actors", "short", {"{{type}}": "sum by (type) (orbit_actor_active{@})"}),
        Panel(
            "Calls that wait",
            "short",
            {
                "in mailboxes, {{instance}}": "orbit_actor_mailbox_depth{@}",
                "to be saved, {{instance}}": "orbit_actor_calls_unsaved{@}",
            },
        ),
        Panel("Scheduled calls", "short", {"scheduled": "max(orbit_actor_recorded_calls{@})"}),
    ],
    "Workflows": [
        Panel(
            "Runs that end, a second",
            "ops",
            {"{{workflow}} {{status}}": rate("orbit_workflow_runs_ended_total", "workflow, status")},
        ),
        Panel(
            "Duration of steps, 99th percentile",
            "s",
            {"{{workflow}}": quantile("orbit_workflow_step_duration_seconds", "workflow")},
        ),
        Panel(
            "Paused and failed runs",
            "short",
            {"failed": "max(orbit_workflow_runs_failed{@})", "paused": "max(orbit_workflow_runs_paused{@})"},
        ),
    ],
    "Consensus": [
        Panel("Entries a second", "ops", {"{{instance}}": rate("orbit_raft_proposals_committed_total", "instance")}),
        Panel(
            "Write to the disk, 99th percentile",
            "s",
            {"{{instance}}": quantile("orbit_raft_wal_fsync_duration_seconds", "instance")},
        ),
        Panel(
            "Answers of other members, 99th percentile",
            "s",
            {"{{instance}} → {{to}}": quantile("orbit_raft_peer_round_trip_time_seconds", "instance, to")},
        ),
        Panel(
            "Free space, and the size of the store",
            "bytes",
            {
                "{{instance}} {{folder}}: free": "orbit_disk_free_bytes{@}",
                "{{instance}} {{folder}}: store": "orbit_disk_store_bytes{@}",
            },
        ),
    ],
    "Transactions": [
        Panel(
            "Transactions a second",
            "ops",
            {
                "committed": "sum(rate(orbit_tx_committed_total{@}[$__rate_interval]))",
                "aborted": "sum(rate(orbit_tx_aborted_total{@}[$__rate_interval]))",
            },
        ),
        Panel("In doubt", "short", {"{{instance}}": "orbit_tx_in_doubt{@}"}),
        Panel("Oldest in doubt", "s", {"{{instance}}": "orbit_tx_in_doubt_oldest_seconds{@}"}),
    ],
    "gRPC": [
        Panel("Calls a second", "ops", {"{{rpc_method}}": rate(f"{SERVED}_count", "rpc_method")}),
        Panel(
            "Failed calls a second",
            "ops",
            {
                "{{rpc_method}} {{rpc_status_code}}": rate(
                    f"{SERVED}_count", "rpc_method, rpc_status_code", ', rpc_status_code!="OK"'
                )
            },
        ),
    ],
    "Overload": [
        Panel(
            "Breakers: 1 open or unreachable, 2 half open, 3 recovering",
            "short",
            {"{{instance}} → {{endpoint}}": "orbit_breaker_state{@} > 0"},
        ),
        Panel(
            "Refused calls a second",
            "ops",
            {
                "shed by {{instance}}": rate("orbit_server_shed_total", "instance"),
                "not sent to {{endpoint}}: {{reason}}": rate("orbit_breaker_refused_total", "endpoint, reason")
                + " > 0",
            },
        ),
        Panel("Concurrency limits", "short", {"{{instance}} → {{endpoint}}": "orbit_pool_concurrency_limit{@}"}),
    ],
    "Processes": [
        Panel("CPU", "percentunit", {"{{instance}}": "rate(process_cpu_seconds_total{@}[$__rate_interval])"}),
        Panel("Memory", "bytes", {"{{instance}}": "process_resident_memory_bytes{@}"}),
        Panel("Delay of the event loop", "s", {"{{instance}}": "orbit_loop_lag_seconds{@}"}),
    ],
}


def dashboard() -> dict[str, Any]:
    """Return the dashboard in Grafana's own form."""
    panels: list[dict[str, Any]] = []
    top = 0
    for title, row in ROWS.items():
        place = {"h": 1, "w": WIDTH, "x": 0, "y": top}
        panels.append({"id": len(panels) + 1, "type": "row", "title": title, "gridPos": place, "panels": []})
        top += 1
        for number, panel in enumerate(row):
            width = WIDTH // 3
            place = {"h": HEIGHT, "w": width, "x": number % 3 * width, "y": top + number // 3 * HEIGHT}
            panels.append(chart(len(panels) + 1, panel, place))
        top += -(-len(row) // 3) * HEIGHT
    return {
        "title": "orbit-lite",
        "uid": "orbit-lite",
        "tags": ["orbit-lite"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [*variables()]},
        "panels": panels,
    }


def chart(number: int, panel: Panel, place: dict[str, int]) -> dict[str, Any]:
    chosen = 'job=~"$job", instance=~"$instance"'
    return {
        "id": number,
        "type": "timeseries",
        "title": panel.title,
        "datasource": _DATASOURCE,
        "gridPos": place,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "targets": [
            {
                "refId": chr(65 + index),
                "datasource": _DATASOURCE,
                "expr": query.replace("@", chosen),
                "legendFormat": name,
            }
            for index, (name, query) in enumerate(panel.queries.items())
        ],
    }


def variables() -> list[dict[str, Any]]:
    """Return what the reader can choose: the data source, the cluster by its job, and its nodes."""
    found: list[dict[str, Any]] = [
        {"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"}
    ]
    for name, query in (("job", "orbit_build_info, job"), ("instance", 'orbit_build_info{job=~"$job"}, instance')):
        found.append(
            {
                "name": name,
                "type": "query",
                "datasource": _DATASOURCE,
                "query": f"label_values({query})",
                "refresh": 2,
                "includeAll": True,
                "multi": True,
                "current": {"text": "All", "value": "$__all"},
            }
        )
    return found


def main() -> None:
    FILE.write_text(json.dumps(dashboard(), indent=2, ensure_ascii=False) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
