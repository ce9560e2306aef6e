"""Slow state machines hold commits back, and a timeout says so. The simulator checks whole clusters."""

import asyncio

import pytest

from orbit_lite.raft import ProposalLost, RaftConfig
from orbit_lite.raft.core.pace import Pace
from tests.helpers.machines import Ledger
from tests.helpers.raft import NAMES, in_virtual_time


def test_the_limit_is_as_many_entries_ahead_as_can_be_applied_in_the_time():
    pace = Pace(1.0)
    pace.record(4, 0.125, commit=100)
    assert pace.commit_limit(100) == 132


def test_a_pause_in_one_apply_does_not_throttle_the_quick_entries_after_it():
    pace, applied = Pace(1.0), 1
    pace.record(1, 60.0, commit=applied)
    pace.end_slice()
    for _ in range(7):
        limit = pace.commit_limit(applied)
        pace.record(limit - applied, 0.001, commit=limit)
        applied = limit
    assert applied > 1000


def test_a_member_that_is_far_behind_allows_one_entry_for_every_two_that_it_applies():
    pace = Pace(1.0)
    pace.record(4, 0.4, commit=1000)
    assert pace.commit_limit(100) == 1002


@in_virtual_time
async def test_a_needed_member_sets_no_limit_until_it_has_replayed_its_log(lab):
    class SlowLedger(Ledger):
        def apply(self, index, data):
            lab.loop.jump(0.05 if data == b"slow" else 0)
            return super().apply(index, data)

    for name in NAMES:
        await lab.add(name, config=RaftConfig())
    leader = await lab.leader()
    await asyncio.gather(*(leader.propose("data", b"slow") for _ in range(200)))
    await lab.check()
    followers = lab.followers()
    for follower in followers:
        await lab.network.stop(follower)
    ledger = SlowLedger()
    needed = await lab.add(followers[0].node_id, config=RaftConfig(), machines={"data": ledger})
    await asyncio.gather(*(leader.propose("data", b"cheap") for _ in range(600)))
    assert 0 < len(ledger.lines) < 50
    for _ in range(3):
        await needed.propose("data", b"slow")
    assert needed.core.commit_limit < needed.applied_index + 1000


@in_virtual_time
async def test_followers_that_hold_a_commit_back_are_named_and_are_not_stalled(lab):
    leader = await lab.start()
    await lab.check()
    term = leader.get_current_term()
    for node in lab.followers():
        node.core.commit_limit = node.applied_index
    names = ", ".join(str(node.node_id) for node in lab.followers())
    with pytest.raises(ProposalLost) as caught:
        await leader.propose("data", b"held", timeout=15)
    assert caught.value.message.endswith(f"was not committed in time: `apply` is behind on {names}")
    assert [follower.stall for follower in leader.status().followers] == [0, 0]
    lab.followers()[0].core.commit_limit += 1
    assert b"held" in await lab.check()
    assert leader.get_current_term() == term


@in_virtual_time
async def test_a_new_leader_commits_although_its_first_entry_is_beyond_the_limits(lab):
    leader = await lab.start()
    await lab.check()
    for node in lab.followers():
        node.core.commit_limit = node.applied_index
    await asyncio.gather(*(leader.propose("data", b"held", timeout=1) for _ in range(5)), return_exceptions=True)
    await lab.network.stop(leader)
    for node in lab.followers():
        node.core.commit_limit += 1
    assert (await lab.check()).count(b"held") == 5


@in_virtual_time
async def test_a_timeout_says_whether_it_waited_for_the_commit_or_for_apply(lab):
    leader = await lab.start()
    await lab.check()
    leader._driver.replica.is_behind = True
    with pytest.raises(ProposalLost, match="is committed, but was not applied in time"):
        await leader.propose("data", b"x", timeout=0.5)
    lab.network.isolate(leader.node_id)
    with pytest.raises(ProposalLost, match=r"was not committed in time(?!:)"):
        await leader.propose("data", b"x", timeout=0.5)
