"""Members that our configuration does not name: which nodes are believed, and how often others are asked."""

from __future__ import annotations

import pytest

from orbit_lite.model import NodeId
from orbit_lite.raft import WipedNode
from orbit_lite.raft.members.vouching import Vouching
from orbit_lite.raft.trust import Introduction

ME, MEMBER, NEW, STRANGER = (NodeId(name) for name in ("me", "member", "new", "stranger"))
SAID = Introduction("c", str(MEMBER), "theirs/1-a", members={str(MEMBER): "theirs/1-a", str(NEW): "new/1-a"})


def asked(*answers: Introduction) -> Vouching:
    vouching = Vouching("c")
    assert vouching.begin(0.0)
    vouching.end(answers, {MEMBER: "theirs/1-a"}, "f", 0.0)
    return vouching


def test_a_node_that_a_member_names_counts_with_the_store_that_the_member_knows() -> None:
    vouching = asked(SAID)
    assert vouching.counts(NEW, "new/1-a")
    assert vouching.counts(NEW, "new/2-b")
    assert not vouching.counts(STRANGER, "new/1-a")
    with pytest.raises(WipedNode):
        vouching.counts(NEW, "another/1-a")


def test_the_limit_of_a_member_is_taken_from_the_node_that_knows_it_best() -> None:
    def answer(name: str, store_of_new: str, max_sessions: int) -> Introduction:
        members = {str(NEW): store_of_new}
        return Introduction("c", str(NodeId(name)), f"{name}/1-a", members=members, max_sessions=max_sessions)

    distant, near, own = answer("distant", "", 1), answer("near", "new/1-a", 2), answer("new", "new/1-a", 3)
    assert asked(distant, near, own).limit_of(NEW) == 3
    assert asked(distant, near, answer("new", "new/1-a", 0)).limit_of(NEW) == 2
    assert asked(distant).limit_of(NEW) == 1
    assert asked(distant, near, own).limit_of(STRANGER) == 0


def test_a_store_that_no_member_knows_yet_is_believed() -> None:
    assert asked(Introduction("c", str(MEMBER), "theirs/1-a", members={str(NEW): ""})).counts(NEW, "any")


@pytest.mark.parametrize(
    "said",
    [
        Introduction("c", str(MEMBER), "theirs/1-a", "founded by others", members=SAID.members),
        Introduction("another", str(MEMBER), "theirs/1-a", members=SAID.members),
        Introduction("c", str(MEMBER), "a new one", members=SAID.members),
        Introduction("c", "", "theirs/1-a", members=SAID.members),
        Introduction("c", str(MEMBER), "theirs/1-a", members={"": "", str(NEW): ""}),
    ],
)
def test_only_a_proven_member_can_vouch(said: Introduction) -> None:
    assert not asked(said).counts(NEW, "new/1-a")


def test_one_round_of_questions_at_a_time_and_not_too_many() -> None:
    vouching = Vouching("c")
    assert "asking its members" in str(vouching.refusal(NEW, ME))
    assert vouching.refusal(NEW, ME).retryable
    assert vouching.begin(0.0)
    assert not vouching.begin(100.0)
    vouching.end([], {}, "", 100.0)
    assert not vouching.begin(100.5)
    assert vouching.begin(101.0)
    refusal = vouching.refusal(NEW, ME)
    assert not refusal.retryable
    assert "restart (default:me) with --join and the address of a present member" in str(refusal)


def test_answers_without_names_replace_nothing() -> None:
    vouching = asked(SAID)
    vouching.end([], {}, "", 1.0)
    assert vouching.counts(NEW, "new/1-a")
    vouching.is_replaced_by([NEW])
    assert not vouching.counts(NEW, "new/1-a")
