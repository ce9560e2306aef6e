"""Real processes: a full disk, the guard of the majority, and a killed node with shards."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.model import NodeId
from orbit_lite.node.admin import rounds
from orbit_lite.raft.core.quorum import why_needed
from tests import needs
from tests.cli.program import Orbit


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_change_is_refused_exactly_if_it_leaves_no_majority(is_removed: bool) -> None:
    for count in range(3, 8):
        voters = {NodeId(f"n{number}") for number in range(count)}
        leaving = NodeId("n0")
        for missing in (set(some) for size in range(count) for some in combinations(voters, size)):
            left = voters - {leaving} if is_removed else voters
            ends = 2 * len(voters - missing - {leaving}) <= len(left)
            assert bool(why_needed(leaving, voters, dict.fromkeys(missing, "is down"), is_removed=is_removed)) == ends


@pytest.mark.slow
def test_drain_and_remove_keep_the_majority_unless_forced(
    orbit: Orbit, start_raft: Any, make_nodes: Any, leader_of: Any, tmp_path: Path
) -> None:
    one, two, three = nodes = make_nodes(tmp_path, "n1", "n2", "n3")
    processes = [start_raft(node, nodes) for node in nodes]
    leader_of(*nodes)

    async def unreachable(*_: object) -> None:
        """Only the node itself can tell that the others are there."""

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rounds, "_state", unreachable)
        while orbit("drain", "-e", three.url).status:  # until it knows the addresses of the others
            pass
    assert "(default:n3) is drained" in orbit("drain", "-e", two.url).err
    assert orbit("drain", "--stop", "-e", three.url).status == 0
    processes[2].wait()
    for command in (("drain", "--stop", "-e", two.url), ("raft", "remove", "n2", "-e", one.url)):
        told = orbit(*command)
        assert told.status == 1
        assert "without (default:n2) the cluster would lose its majority" in told.err
        assert "(default:n3) does not answer" in told.err
    assert "ACTIVE" in orbit("status", "-e", two.url).out
    assert orbit("drain", "--force", "-e", two.url).status == 0
    while orbit("raft", "remove", "n3", "-e", leader_of(one, two).url).status:  # until the leader stays
        pass
    assert "n3" not in orbit("raft", "status", "-e", leader_of(one, two).url).out


@pytest.mark.slow
@needs.linux
def test_a_node_exits_once_it_can_write_again_and_then_starts_well(
    orbit: Orbit, start_raft: Any, make_nodes: Any, leader_of: Any, tmp_path: Path
) -> None:
    import resource

    (node,) = nodes = make_nodes(tmp_path, "n1")
    process = start_raft(node, nodes)
    leader_of(node)
    limits = resource.prlimit(process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    assert any("takes no part in consensus any more" in line for line in process.stderr)
    assert orbit("raft", "status", "-e", node.url, "--json").document["role"] == "failed"
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, limits)
    assert process.wait() == 1
    assert "ORB-3009" in process.stderr.read()
    start_raft(node)
    assert leader_of(node) is node


@pytest.mark.slow
def test_the_folder_of_a_killed_node_with_shards_is_removed_by_the_next_one(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("t")
    if len(str(folder)) > 64:
        pytest.skip("the temporary folder's path is too long for sockets")
    command = [sys.executable, "-m", "orbit_lite", "serve", "--no-config", "-p", "0", "--http-port", "off"]
    command += ["--shards", "2", "--die-with-parent"]
    environment = {**os.environ, "TMPDIR": str(folder)}

    def start() -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment, start_new_session=True)
        assert process.stdout.readline()
        return process

    (earlier := folder / "orbit-shards-of-an-earlier-release").mkdir()
    with start():
        kept = set(folder.iterdir())
        with start() as killed:
            for number in (signal.SIGSTOP, signal.SIGKILL):  # so that no shard outlives its parent
                os.killpg(killed.pid, number)
        (left,) = set(folder.iterdir()) - kept
        with start():
            assert not left.exists()
            assert kept < set(folder.iterdir())
    assert list(folder.iterdir()) == [earlier]
