"""When a learner's log is good enough for a vote (thesis 4.2.1)."""

from collections import deque

import pytest

from orbit_lite.model import NodeId
from orbit_lite.raft import ChangeRefused, Member
from tests.raft.makers import solo

pytestmark = pytest.mark.quick

VOTER, LEARNER = NodeId("n2"), NodeId("n4")
STEP = 0.05


def write_steadily(node, *, lag, seconds=3.0):
    """Commit an entry every 50 ms. The learner answers each request after `lag` seconds."""
    on_the_way = deque()
    for _ in range(round(seconds / STEP)):
        node.after(STEP)
        node.propose("a")
        node.acknowledge(VOTER)
        on_the_way.extend((node.now + lag, sent) for sent in node.out if sent.to == LEARNER)
        node.out.clear()
        while on_the_way and on_the_way[0][0] <= node.now:
            _, sent = on_the_way.popleft()
            node.reply(sent, node.success(sent))
    assert node.core.confirmed_by(LEARNER)[1] < node.core.commit


@pytest.mark.parametrize("lag", [0.01, 0.2, 0.8])
def test_a_learner_that_is_always_a_little_behind_gets_its_vote(lag):
    node = solo(size=2, learners=2).lead()
    write_steadily(node, lag=lag)
    node.core.change(Member(LEARNER), LEARNER, node.now)
    assert LEARNER in node.core.configuration.voters


def test_a_learner_that_answers_but_is_more_than_an_election_timeout_behind_gets_no_vote():
    node = solo(size=2, learners=2).lead()
    node.propose("the learner confirms this entry late")
    node.acknowledge(VOTER)
    (late,) = [sent for sent in node.out if sent.to == LEARNER and sent.request.entries]
    node.propose("it lacks this entry")
    for _ in range(12):
        node.acknowledge(VOTER)
        node.after(0.1)
    node.reply(late, node.success(late))
    with pytest.raises(ChangeRefused, match="up to 3 of 4"):
        node.core.change(Member(LEARNER), LEARNER, node.now)


def test_a_learner_gets_no_vote_before_it_knows_the_members():
    node = solo(size=2, learners=2).lead()
    node.after(0.2)
    node.core.change(None, NodeId("n3"), node.now)
    node.settle()
    node.acknowledge(VOTER)
    with pytest.raises(ChangeRefused, match="up to 2 of 3"):
        node.core.change(Member(LEARNER), LEARNER, node.now)
