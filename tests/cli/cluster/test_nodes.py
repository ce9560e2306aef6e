"""status, nodes, actors and drain, against a node process."""

from __future__ import annotations

import re
from typing import Any

import pytest

import orbit_lite
from tests.cli.program import Orbit

pytestmark = pytest.mark.quick


def test_status_shows_the_node_and_the_calls_that_it_served(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("invoke", "-e", node["url"], "Echo", "status", "echo").status == 0
    told = orbit("status", "-e", node["url"])
    assert told.status == 0
    for expected in (r"^node +\(test:one\)$", r"^status +ACTIVE$", r"^types +Echo$", r"^Echo\.echo +[0-9]+ +0 "):
        assert re.search(expected, told.out, re.MULTILINE)


def test_status_as_json_has_the_same_and_more_numbers(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("status", "-e", node["url"]).status == 0  # so that there is a call to count
    document = orbit("status", "-e", node["url"], "--json").document
    assert document["node_id"] == "(test:one)"
    assert document["url"] == node["url"]
    assert document["version"] == orbit_lite.__version__
    assert document["types"] == ["Echo"]
    assert (document["zone"], document["shed_calls"], document["breakers"]) == (None, 0, {})
    assert document["uptime_seconds"] > 0
    assert set(document["transport"]) >= {"connections", "requests", "errors"}
    status = next(call for call in document["calls"] if call["method"] == "orbit.lite.NodeAdmin/GetStatus")
    assert document["metrics"]["orbit_actor_records"] == 0
    assert set(status["latency_ms"]) == {"p50", "p90", "p99", "max"}


def test_nodes_lists_the_node_itself(orbit: Orbit, node: dict[str, Any]) -> None:
    assert re.search(
        rf"^\(test:one\) \(asked\) +{node['url']} +ACTIVE +Echo$", orbit("nodes", "-e", node["url"]).out, re.MULTILINE
    )
    (view,) = orbit("nodes", "-e", node["url"], "--json").document
    assert (view["node_id"], view["status"], view["is_self"]) == ("(test:one)", "ACTIVE", True)


def test_actors_are_listed_up_to_the_limit(orbit: Orbit, node: dict[str, Any]) -> None:
    for key in ("a1", "a2\x1b[31m"):
        assert orbit("invoke", "-e", node["url"], "Echo", key, "echo").status == 0
    told = orbit("actors", "-e", node["url"], "--type", "Echo", "--limit", "10000")
    assert re.search(r"^Echo:a1 +idle +0 +1 ", told.out, re.MULTILINE)
    assert "\x1b" not in told.out
    document = orbit("actors", "-e", node["url"], "--limit", "1", "--json").document
    assert len(document["actors"]) == 1
    assert document["total"] >= 2
    assert "more; --limit shows up to" in orbit("actors", "-e", node["url"], "--limit", "1").out


def test_without_actors_the_output_says_so(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("actors", "-e", node["url"], "--type", "Nothing").out == "no active actor\n"


def test_the_admin_verbs_recognise_a_server_that_is_not_a_node(orbit: Orbit) -> None:
    told = orbit("nodes", "-e", "unix:/nonexistent/socket")
    assert told.status == 1
    assert "(ORB-1101)" in told.err
