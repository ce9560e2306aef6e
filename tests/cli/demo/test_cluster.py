"""The demo's node processes, when they do not do as they should."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from orbit_lite.cli.demo.cluster import Cluster, NodeProcess
from orbit_lite.errors import ClusterError, IoError

Program = Callable[[str], None]


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Program:
    """Return a function that lets all nodes run a shell script instead."""

    def replace(script: str) -> None:
        file = tmp_path / "python"
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o755)
        monkeypatch.setattr(sys, "executable", str(file))

    return replace


async def test_a_missing_program_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "executable", "/nonexistent/python")
    with pytest.raises(IoError, match="cannot start /nonexistent/python"):
        await NodeProcess("node-1", tmp_path).start()


async def test_a_node_that_ends_before_it_serves_is_quoted(program: Program, tmp_path: Path) -> None:
    program("echo 'no luck \033[31m' >&2\nexit 3")
    with pytest.raises(
        ClusterError, match=r"node-1 ended with status 3, and wrote no luck \\x1b\[31m: it never served"
    ):
        async with Cluster(1, "bank", tmp_path):
            pytest.fail("it never serves")


async def test_work_ends_when_a_node_ends_that_the_demo_did_not_kill(program: Program, tmp_path: Path) -> None:
    program("""echo '{"url": "http://127.0.0.1:1", "port": 1, "pid": 1}'\nkill -9 $$""")
    with pytest.raises(ClusterError, match="node-1 was ended by SIGKILL"):
        async with Cluster(1, "bank", tmp_path):
            pytest.fail("it ends while the demo waits for a leader")


async def test_a_killed_node_has_ended_only_with_its_shards(program: Program, tmp_path: Path) -> None:
    ended, node = tmp_path / "ended", NodeProcess("node-1", tmp_path)
    shard = f"while kill -0 $$; do sleep 0.05; done; sleep 0.2; touch '{ended}'"
    program(f"""({shard}) &\necho '{{"url": "", "pid": 1, "port": 1}}'\nexec sleep 600""")
    await node.start()
    await node.kill()
    assert ended.exists()
