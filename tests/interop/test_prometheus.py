"""Prometheus' own tools read what a node counts."""

from __future__ import annotations

import asyncio
import json
import shutil
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.telemetry import expose
from orbit_lite.telemetry.families import HELP
from tests.helpers.counter import Counter

pytestmark = pytest.mark.server


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[OrbitNode]:
    """A node that has served and made calls, and has saved the change of an actor."""
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path / "node", actors=[Counter]) as node:
        async with OrbitClient(node.url) as client:
            await client.actor(Counter, "one").add()
        await node.pool.channel(node.url).connect()
        yield node


async def test_every_metric_of_a_node_has_a_help_text(node: OrbitNode) -> None:
    names = {sample.name for sample in node.samples()}
    assert {"orbit_raft_has_leader", "orbit_actor_call_duration_seconds", "orbit_transport_connections"} <= names
    assert names <= HELP.keys(), "say in HELP of orbit_lite/telemetry/families.py what the new metric measures"


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
async def test_promtool_finds_nothing_wrong_with_a_nodes_metrics(node: OrbitNode) -> None:
    text = expose(node.samples()).text
    check = partial(subprocess.run, input=text, text=True, capture_output=True)
    found = await asyncio.to_thread(check, ["promtool", "check", "metrics"])
    # It wants seconds there, but this name and its unit are those of Orbit-RS.
    assert [line for line in found.stderr.splitlines() if "orbit_transport_latency_ms" not in line] == []


@pytest.mark.skipif(shutil.which("prometheus") is None, reason="Prometheus is not installed")
async def test_prometheus_scrapes_a_node_and_loads_the_alerts(node: OrbitNode, tmp_path: Path) -> None:
    rules = Path(__file__).parents[2] / "docs" / "operations" / "alerts.yaml"
    target = {"job_name": "orbit", "static_configs": [{"targets": [node.http_url.removeprefix("http://")]}]}
    settings = {"global": {"scrape_interval": "200ms"}, "rule_files": [str(rules)], "scrape_configs": [target]}
    (tmp_path / "prometheus.yaml").write_text(json.dumps(settings))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    arguments = ("--config.file=prometheus.yaml", "--storage.tsdb.path=data", f"--web.listen-address={address}")
    prometheus = await asyncio.create_subprocess_exec(
        "prometheus", *arguments, cwd=tmp_path, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )

    def ask(path: str) -> Any:
        try:
            with urllib.request.urlopen(f"http://{address}/api/v1/{path}", timeout=5) as reply:
                return json.load(reply)["data"]
        except urllib.error.HTTPError as error:
            error.close()  # it holds the reply open
            raise

    try:
        found: list[Any] = []
        while not found:
            await asyncio.sleep(0.1)
            with suppress(OSError):  # it has not started yet
                found = (await asyncio.to_thread(ask, "query?query=orbit_raft_has_leader"))["result"]
        assert (found[0]["metric"]["job"], found[0]["value"][1]) == ("orbit", "1")
        while True:
            (scraped,) = (await asyncio.to_thread(ask, "targets"))["activeTargets"]
            if "deadline exceeded" not in scraped["lastError"]:  # a scrape has 200 ms, too few on a busy machine
                break
            await asyncio.sleep(0.1)
        assert (scraped["health"], scraped["lastError"]) == ("up", "")
        (group,) = (await asyncio.to_thread(ask, "rules"))["groups"]
        assert {rule["health"] for rule in group["rules"]} <= {"ok", "unknown"}
    finally:
        prometheus.terminate()
        await prometheus.wait()
