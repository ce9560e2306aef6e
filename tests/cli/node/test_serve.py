"""serve: how a node process reports that it is ready, and all ways to end it."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitNode
from orbit_lite.node.security.clusters import remember
from orbit_lite.security import ClusterFile
from tests import needs
from tests.cli.program import Orbit, Start

NODE = ("serve", "--no-config", "-p", "0")


def test_the_ready_line_tells_machines_where_the_node_is(orbit: Orbit, node: dict[str, Any]) -> None:
    assert node["event"] == "ready"
    assert node["node_id"] == "(test:one)"
    assert node["url"] == f"http://127.0.0.1:{node['port']}"
    assert orbit("health", "-e", node["url"]).status == 0


@pytest.mark.slow
@needs.signals
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_drains_and_ends_the_node(start: Start, orbit: Orbit, number: signal.Signals) -> None:
    process = start(*NODE, "--node-id", "lonely", "--log-format", "text")
    ready, page = process.stdout.readline(), process.stdout.readline()
    assert re.fullmatch(r"node \(default:lonely\) serves at http://127\.0\.0\.1:[0-9]+\n", ready)
    assert re.fullmatch(r"admin page: http://localhost:[0-9]+\n", page)
    process.stdin.close()  # means nothing without --die-with-parent
    assert orbit("health", "-e", ready.split()[-1]).status == 0
    process.send_signal(number)
    err = process.stderr.read()
    assert (process.wait(), process.stdout.read()) == (0, "")
    assert "drained" in err
    assert "Traceback" not in err


@needs.signals
@pytest.mark.slow
def test_a_sigterm_that_is_repeated_at_once_is_the_same_request(start: Start) -> None:
    process = start(*NODE, "--json")
    assert json.loads(process.stdout.readline())["event"] == "ready"
    until = time.monotonic() + 0.5
    while time.monotonic() < until:
        process.terminate()
        time.sleep(0.005)
    err = process.stderr.read()
    assert process.wait() == 0
    assert "drained" in err
    assert "second signal" not in err


@pytest.mark.slow
def test_a_node_ends_with_its_parent(start: Start) -> None:
    """If its parent is killed, a child only notices that stdin closes."""
    process = start(*NODE, "--json", "--die-with-parent")
    assert json.loads(process.stdout.readline())["event"] == "ready"
    process.stdin.close()
    assert process.wait(timeout=20) == 0


@pytest.mark.slow
@needs.signals
def test_sighup_reads_the_log_level_anew(start: Start, tmp_path: Path) -> None:
    file = tmp_path / "orbit-lite.toml"
    file.write_text('[server]\nnode_id = "from-file"\n[logging]\nlevel = "info"\nformat = "json"\n')
    process = start("serve", "-c", file, "-p", "0")
    assert "(default:from-file)" in process.stdout.readline()
    assert "serves" in json.loads(process.stderr.readline())["msg"]
    file.write_text('[server]\nnode_id = "from-file"\n[logging]\nlevel = "warning"\nformat = "json"\n')
    process.send_signal(signal.SIGHUP)
    process.send_signal(signal.SIGHUP)
    process.terminate()
    _, err = process.communicate(timeout=50)
    assert process.returncode == 0
    assert "drain" not in err, "the level was warning by then"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message", "code"),
    [
        (["--actors", "no_such_module"], "actor module 'no_such_module' was not found", "ORB-1600"),
        (["--actors", "json"], "has no actor", "ORB-1600"),
        (["--log-level", "loud"], "must be one of debug", "ORB-1600"),
        (["--seed-nodes", "nonsense nonsense"], "nonsense", "ORB-1600"),
        (["--bind", "nowhere.invalid"], "--insecure", "ORB-1600"),
        (["--bind", "nowhere.invalid", "--insecure"], "cannot listen on nowhere.invalid", "ORB-1800"),
        (["--advertise", "::"], "advertise", "ORB-1600"),
    ],
)
def test_a_node_that_cannot_start_says_why_in_one_line(
    start: Start, options: list[str], message: str, code: str
) -> None:
    process = start(*NODE, *options)
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (1, "")
    errors = [line for line in err.splitlines() if line.startswith("error: ")]
    assert len(errors) == 1
    assert message in errors[0]
    assert errors[0].endswith(f"({code})")
    assert "Traceback" not in err


@pytest.mark.slow
def test_a_taken_port_is_named(start: Start) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        process = start("serve", "--no-config", "-p", port)
        _, err = process.communicate(timeout=20)
    assert process.returncode == 1
    assert f"127.0.0.1:{port}" in err
    assert "another process has it" in err


@pytest.mark.slow
@needs.signing
async def test_a_local_node_joins_through_the_one_that_it_names_while_others_are_down(
    start: Start, tmp_path: Path
) -> None:
    async with OrbitNode(new_cluster=True, data_dir=tmp_path / "1", port=0, secure=True) as first:
        file = tmp_path / "operator.pem"
        replace(ClusterFile.read(first.certificates.file), endpoints=("https://127.0.0.1:1",)).write(file)
        remember(file, first.url)
        process = start(*NODE, "--json", "--data-dir", str(tmp_path / "2"), "--join", f"127.0.0.1:{first.port}")
        assert '"event": "ready"' in await asyncio.to_thread(process.stdout.readline)
        await first.wait_for_members(2)
