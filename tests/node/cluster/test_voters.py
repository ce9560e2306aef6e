"""Which nodes get a vote."""

from __future__ import annotations

import asyncio
import errno

import pytest

from orbit_lite.cli.cluster.doctor import see
from orbit_lite.model import NodeId
from orbit_lite.node.admin.doctor.checks import Verdict, examine
from orbit_lite.node.cluster.voters import next_voter
from orbit_lite.raft import FollowerStatus, RaftConfig
from orbit_lite.raft.core.progress import ProgressState
from orbit_lite.rpc import Channel
from orbit_lite.services import AdminClient
from tests.helpers.machines import Book, File
from tests.helpers.nodes import Cluster

B, C = NodeId("b"), NodeId("c")


def learner(name: NodeId, state: ProgressState = ProgressState.REPLICATE, silence: float = 0.1) -> FollowerStatus:
    return FollowerStatus(name, False, state, 9, 10, silence, 0, 0, 0)


@pytest.mark.parametrize(
    ("voters", "learners", "expected"),
    [
        (1, [], None),
        (1, [learner(B)], None),
        (1, [learner(C), learner(B)], B),
        (1, [learner(B), learner(C, silence=5.0)], None),
        (1, [learner(B), learner(C, ProgressState.SNAPSHOT)], None),
        (2, [learner(B)], B),
        (6, [learner(B)], B),
        (7, [learner(B), learner(C)], None),
    ],
)
def test_votes_are_given_if_they_let_the_cluster_survive_one_more_loss(
    voters: int, learners: list[FollowerStatus], expected: NodeId | None
) -> None:
    assert next_voter(voters, learners) == expected


class BookOnFullDisk(Book):
    def restore_pieces(self, index, pieces):
        raise OSError(errno.ENOSPC, "the disk is full")


async def until_doctor_says(node, words):
    """Return the finding about the quorum, once it has these words."""
    while True:
        for finding in examine(await see(node.url, 30.0)):
            if finding.check == "quorum" and words in finding.evidence:
                return finding
        await asyncio.sleep(0.1)


async def status_of(node):
    async with Channel.from_url(node.url) as channel:
        return await AdminClient(channel).status()


@pytest.mark.slow
@pytest.mark.usefixtures("idle_time")
async def test_a_learner_without_the_state_is_reported_and_holds_back_only_a_lone_partner(tmp_path):
    def add(name, book=Book):
        return cluster.add(name, machines={"book": book(File())})

    async with Cluster(tmp_path, consensus=RaftConfig(snapshot_trailing_entries=0)) as cluster:
        first = await add("a")
        await first.consensus.propose("book", b"line")
        await first.consensus.take_snapshot()
        healthy = await add("b")
        assert (await status_of(first)).warnings == ()

        await add("c", BookOnFullDisk)
        finding = await until_doctor_says(first, "(default:c) does not have the cluster's state yet: it has no room")
        assert finding.verdict is Verdict.BAD
        assert finding.evidence.startswith("the cluster should have 3 voters, but has 1;")
        for node in first, healthy:
            status = await status_of(node)
            assert status.warnings == ("the cluster should have 3 voters, but has 1: `orbit-lite doctor` says why",)
            assert status.metrics["orbit_raft_voters_missing"] == 2

        await add("d")
        assert (await until_doctor_says(first, "3 of 3 voters")).verdict is Verdict.FINE
        assert first.consensus.status().configuration.learners == {C}
        assert (await status_of(first)).warnings == ()
