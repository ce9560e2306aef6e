"""What operators get about the metrics: their list, the dashboard and the alerts."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

import dashboard
from orbit_lite.cli.codes import CODES
from orbit_lite.telemetry.families import HELP

ROOT = Path(__file__).parents[2]
ALERTS = ROOT / "docs" / "operations" / "alerts.yaml"

needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")


def queries(panels: list[dict[str, Any]]) -> list[str]:
    return [target["expr"] for panel in panels for target in panel.get("targets", ())]


def metrics(text: str) -> set[str]:
    """Return the names of our metrics in a query."""
    names = re.findall(r"\b(?:orbit|process|rpc_client|rpc_server)_\w+", text)
    return {re.sub("_(bucket|count|sum)$", "", name) for name in names}


def promtool(*arguments: str) -> None:
    found = subprocess.run(["promtool", *arguments], capture_output=True, text=True)
    assert found.returncode == 0, found.stdout + found.stderr


def test_the_dashboard_is_up_to_date_and_shows_metrics_that_exist() -> None:
    written = json.loads(dashboard.FILE.read_text(encoding="utf-8"))
    assert written == dashboard.dashboard(), "run `python scripts/dashboard.py`, and commit what it writes"
    assert metrics("\n".join(queries(written["panels"]))) <= HELP.keys(), (
        "use only metrics of orbit_lite/telemetry/families.py in scripts/dashboard.py"
    )


def test_grafanas_own_types_know_everything_in_the_dashboard() -> None:
    models = pytest.importorskip("grafana_foundation_sdk.models.dashboard")
    from grafana_foundation_sdk.cog.encoder import JSONEncoder

    def assert_holds(read: Any, written: Any) -> None:
        if isinstance(written, dict):
            for name, value in written.items():
                assert_holds(read[name], value)
        elif isinstance(written, list):
            for one, other in zip(read, written, strict=True):
                assert_holds(one, other)
        else:
            assert read == written

    written = dashboard.dashboard()
    read = models.Dashboard.from_json(written)
    assert_holds(json.loads(JSONEncoder().encode(read)), written)


@needs_promtool
def test_prometheus_understands_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    found = [query.replace("$__rate_interval", "1m") for query in queries(dashboard.dashboard()["panels"])]
    rules = [{"record": f"panel:{number}", "expr": query} for number, query in enumerate(found)]
    file = tmp_path / "rules.yaml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(file))


@needs_promtool
def test_alerts_fire_when_they_should() -> None:
    promtool("check", "rules", str(ALERTS))
    promtool("test", "rules", str(ROOT / "tests" / "telemetry" / "alerts.test.yaml"))


@needs_promtool
def test_the_manuals_queries_find_hung_handlers(tmp_path):
    page = (ROOT / "docs/cluster/telemetry.md").read_text(encoding="utf-8")
    section = page.partition("## Alert on hung handlers")[2].partition("\n## ")[0]
    by_status, by_threads = re.findall(r"```text\n(.*?)```", section, re.DOTALL)
    calls = 'rpc_server_call_duration_seconds_count{{rpc_method="{}", rpc_status_code="{}"}}'
    series = [
        {"series": calls.format("shop.Orders/Place", "CANCELLED"), "values": "0+10x10"},
        {"series": calls.format("shop.Orders/Get", "OK"), "values": "0+10x10"},
        {"series": calls.format("grpc.health.v1.Health/Watch", "CANCELLED"), "values": "0+10x10"},
        {"series": "orbit_server_busy_threads", "values": "40x10"},
    ]
    hung = {"labels": '{rpc_method="shop.Orders/Place"}', "value": 1}
    expected = [
        {"expr": by_status, "eval_time": "10m", "exp_samples": [hung]},
        {"expr": by_threads, "eval_time": "10m", "exp_samples": [{"labels": "{}", "value": 40}]},
    ]
    file = tmp_path / "test.yaml"
    test = {"interval": "1m", "input_series": series, "promql_expr_test": expected}
    file.write_text(json.dumps({"tests": [test]}), encoding="utf-8")
    promtool("test", "rules", str(file))


def test_each_alert_watches_metrics_that_exist_and_has_its_section() -> None:
    text = ALERTS.read_text(encoding="utf-8")
    names = re.findall(r"alert: (\w+)", text)
    assert re.findall(r"runbook: docs/cluster/alerts.md#(\w+)", text) == [name.lower() for name in names], (
        f"give each alert in {ALERTS.name} the line `runbook: docs/cluster/alerts.md#NAME`, in lower case"
    )
    page = (ROOT / "docs" / "cluster" / "alerts.md").read_text(encoding="utf-8")
    assert re.findall("^### (.*)", page, re.MULTILINE) == names, (
        f"give each alert a section in docs/cluster/alerts.md, in the order of {ALERTS.name}"
    )
    assert set(re.findall("code: (.*)", text)) <= CODES.keys(), (
        f"use only codes of orbit_lite/cli/codes.py in {ALERTS.name}"
    )
    watched = metrics(text)
    assert "orbit_raft_has_leader" in watched
    assert watched <= HELP.keys(), f"use only metrics of orbit_lite/telemetry/families.py in {ALERTS.name}"
