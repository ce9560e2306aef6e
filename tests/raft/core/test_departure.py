"""The rules on terms when a leader hands over to a voter that drains."""

import pytest

from orbit_lite import NodeId
from orbit_lite.raft import Role, TimeoutNowRequest, TransferFailed
from orbit_lite.raft.core.departure import check_may_take_over, insistence
from tests.raft.makers import append, solo

N2 = NodeId("n2")


def test_a_draining_voter_refuses_a_hand_over_in_its_term_and_obeys_one_in_the_next():
    node = solo(term=2)
    node.ask(append(2, (1, 1)))
    check_may_take_over(node.core, TimeoutNowRequest(2, N2))
    node.core._set_draining(True, node.now)

    with pytest.raises(TransferFailed, match="drains"):
        check_may_take_over(node.core, TimeoutNowRequest(2, N2))
    check_may_take_over(node.core, TimeoutNowRequest(3, N2))
    node.ask(TimeoutNowRequest(3, N2))

    assert (node.core.role, node.core.term) == (Role.CANDIDATE, 4)


def test_a_leader_insists_only_after_a_failed_hand_over_has_ended_its_lease():
    assert insistence(solo().core, N2) is None
    node = solo().lead()
    assert insistence(node.core, N2) is None

    node.core.transfer(N2, node.now)
    [sent] = [sent for sent in node.settle() if isinstance(sent.request, TimeoutNowRequest)]
    assert insistence(node.core, N2) is None

    node.core.unreachable(sent, node.now)
    assert insistence(node.core, N2).request == TimeoutNowRequest(node.core.term + 1, node.core.node_id)
