"""Which nodes get a vote."""

from __future__ import annotations

import pytest

from orbit_lite.model import NodeId
from orbit_lite.node.cluster.consensus import next_voter
from orbit_lite.raft import FollowerStatus
from orbit_lite.raft.core.progress import ProgressState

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
