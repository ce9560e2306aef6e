"""health: one word, and grpc_health_probe's exit statuses."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.cli.main import main
from orbit_lite.cli.node.health import _FILES
from orbit_lite.cli.node.quick import is_serving
from orbit_lite.node.settings.loading import SEARCH_PATH
from tests.cli.program import Orbit


def test_a_serving_node_is_0(orbit: Orbit, node: dict[str, Any]) -> None:
    for service in ([], ["orbit.shared.ConnectionService"]):
        told = orbit("health", *service, "-e", node["url"])
        assert (told.status, told.out, told.err) == (0, "SERVING\n", "")


def test_an_address_in_place_of_a_service_is_asked(orbit, node, monkeypatch):
    address = node["url"].removeprefix("http://")
    for variable, elsewhere in ("ORBIT_GRPC_PORT", "1"), ("ORBIT_ENDPOINT", "127.0.0.1:1"):
        monkeypatch.setenv(variable, elsewhere)
        for form in address, node["url"]:
            assert orbit("health", form, "--json").document == {"service": "", "status": "SERVING"}
    monkeypatch.setenv("ORBIT_ENDPOINT", node["url"])
    assert orbit("health", "127.0.0.1:1").status == 2
    assert orbit("health", "unix:missing.sock").status == 2
    assert orbit("health", "db:5432", "-e", address).out == "SERVICE_UNKNOWN\n"


def test_with_json_the_status_is_json(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("health", "-e", node["url"], "--json")
    assert told.document == {"service": "", "status": "SERVING"}


@pytest.mark.parametrize(
    "arguments", [["--nope"], ["a", "b"], ["--timeout", "x"], ["-e", "http://"], ["-e", "ftp://x:1"]]
)
def test_bad_arguments_are_1(orbit: Orbit, arguments: list[str]) -> None:
    assert orbit("health", *arguments).status == 1


@pytest.mark.parametrize("endpoint", ["127.0.0.1:1", "unix:/nonexistent/socket", "http://nonexistent.invalid:1"])
def test_no_connection_is_2(orbit: Orbit, endpoint: str) -> None:
    told = orbit("health", "-e", endpoint, "--timeout", "2s", "--json")
    assert told.status == 2
    assert json.loads(told.err)["error"]["orb_code"] == "ORB-1101"


def test_an_unknown_service_is_3(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("health", "no.such.Service", "-e", node["url"])
    assert (told.status, told.out) == (3, "SERVICE_UNKNOWN\n")


@pytest.fixture
def silent() -> Iterator[str]:
    """A server that accepts connections and never says a word."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_a_timeout_is_2_or_3(orbit: Orbit, silent: str) -> None:
    """A server that never speaks counts as connected or not; it is unhealthy in both cases."""
    assert orbit("health", "-e", silent, "--timeout", "100ms").status in (2, 3)


@pytest.mark.slow
def test_a_drained_node_is_4_says_why_and_takes_no_calls(orbit: Orbit, own_node: dict[str, Any]) -> None:
    url = own_node["url"]
    assert orbit("drain", "-e", url, "--timeout", "20s").out == "drained: 0 calls finished, 0 were cancelled\n"
    assert not is_serving(url, "")
    told = orbit("health", "-e", url)
    assert (told.status, told.out) == (4, "NOT_SERVING\n")
    assert told.err == "reason: the node is shutting down: it finishes what it has begun\n"
    assert orbit("health", "liveness", "-e", url).status == 0
    status = orbit("status", "-e", url, "--json").document
    assert status["status"] == "DRAINING"
    [problem] = status["problems"]
    assert "shutting down" in problem
    refused = orbit("invoke", "-e", url, "Echo", "x", "echo", "--timeout", "1s", "--json")
    assert refused.status == 1
    assert '"executed": "no"' in refused.err


@pytest.mark.slow
def test_a_watch_tells_changes_and_ends_with_3_when_the_node_is_gone(
    orbit: Orbit, start: Callable[..., Any], own_node: dict[str, Any]
) -> None:
    watch = start("health", "--watch", "-e", own_node["url"], "--json")
    assert json.loads(watch.stdout.readline())["status"] == "SERVING"
    drained = orbit("drain", "-e", own_node["url"], "--stop", "--json")
    assert (drained.status, drained.document) == (0, {"finished_calls": 0, "cancelled_calls": 0})
    assert json.loads(watch.stdout.readline())["status"] == "NOT_SERVING"
    _, err = watch.communicate(timeout=20)
    assert watch.returncode == 3
    assert "Traceback" not in err
    while (status := orbit("health", "-e", own_node["url"], "--timeout", "2s").status) != 2:
        assert status in (3, 4), "on its way out"


@pytest.mark.parametrize("source", ["PORT", "ORBIT_GRPC_PORT", "file", "--endpoint"])
def test_the_port_is_found_as_serve_finds_it(node, source, monkeypatch, tmp_path, reserve_port):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PORT", str(reserve_port()))  # all other sources come first
    arguments = []
    if source == "file":
        assert tuple(map(Path, _FILES)) == SEARCH_PATH
        SEARCH_PATH[0].parent.mkdir()
        SEARCH_PATH[0].write_text(f"[protocols.grpc]\nport = {node['port']}\n", encoding="utf-8")
    elif source == "--endpoint":
        arguments = [source, node["url"]]
    else:
        monkeypatch.setenv(source, str(node["port"]))
    assert main(["health", *arguments]) == 0
