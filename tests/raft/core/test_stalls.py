"""A leader whose entries reach no majority resigns, although its heartbeats are answered."""

import math
from dataclasses import replace

import pytest

from orbit_lite.model import AppendEntriesRequest
from orbit_lite.raft import RaftConfig, Role, TimeoutNowRequest
from orbit_lite.raft.core.messages import Outgoing
from orbit_lite.raft.core.patience import Patience
from orbit_lite.raft.metrics import RaftMetrics
from tests.raft.makers import N2, N3, solo


@pytest.fixture
def lead():
    """Return a function that makes a leader with one new entry, whose transport sees no bytes move."""

    def make(command="a", **options):
        node = solo(**options).lead()
        node.core.moved_at = lambda _: -math.inf
        node.out.clear()
        node.propose(command)
        return node

    return make


def run(node, seconds, *, reached=(), silent=(), unsaved=0, reads=False):
    """Let followers answer heartbeats for some time. Return the seconds until the leader steps down, or None.

    Args:
        reached: the followers that also confirm entries.
        unsaved: how many entries the others show that they have not confirmed.
    """
    began = node.now
    while node.now < began + seconds:
        asked, node.out = node.out, []
        for sent in asked:
            if sent.to in reached:
                node.reply(sent, node.success(sent))
            elif sent.to not in silent and not sent.request.entries:
                response = node.success(sent)
                node.reply(sent, replace(response, last_log_index=response.last_log_index + unsaved))
        if reads:
            node.core.read(object(), node.now)
            node.settle()
        node.after(0.02)
        if node.core.role is not Role.LEADER:
            return node.now - began
    return None


def stalls(node):
    return {follower.node_id: follower.stall for follower in node.core.status().followers if follower.stall}


@pytest.mark.parametrize("reads", [False, True])
@pytest.mark.parametrize("check_quorum", [False, True])
def test_it_resigns_after_an_election_timeout_and_asks_a_stalled_voter_to_campaign(lead, check_quorum, reads):
    node = lead(size=5, config=RaftConfig(check_quorum=check_quorum))
    assert 1.8 < run(node, 5, reached={N2}, silent={N3}, reads=reads) < 2.4
    [successor] = [sent.to for sent in node.out if isinstance(sent.request, TimeoutNowRequest)]
    assert successor not in {N2, N3}
    assert f"{successor} answers heartbeats but takes no entries" in node.core.resignation


def test_after_it_has_resigned_the_others_go_first_for_a_while(lead):
    node = lead()
    run(node, 5)
    assert node.core.next_deadline > node.now + node.core.config.election_timeout_max
    term = node.core.term + 1
    node.ask(AppendEntriesRequest(term, N2, 0, 0, (), 0))
    assert node.core.next_deadline > node.now + node.core.config.election_timeout_max
    node.ask(TimeoutNowRequest(term, N2))
    assert node.core.role is Role.FOLLOWER
    node.now += 30
    node.ask(TimeoutNowRequest(term, N2))
    assert node.core.role is Role.CANDIDATE


def test_a_stalled_minority_is_named_until_it_takes_entries_and_the_leader_stays(lead):
    node = lead()
    assert run(node, 1.5, reached={N2}) is None
    assert stalls(node) == {}
    assert run(node, 28.5, reached={N2}) is None
    assert stalls(node) == {N3: pytest.approx(30, abs=0.3)}
    assert run(node, 2, reached={N2, N3}) is None
    assert stalls(node) == {}


def test_a_metric_shows_the_stalled_member(lead):
    node = lead()
    run(node, 5, reached={N2})
    samples = RaftMetrics().samples(node.core.status(), is_running=True, applied=0, pending=0)
    shown = {sample.labels["to"]: sample.value for sample in samples if sample.name == "orbit_raft_peer_stall_seconds"}
    assert shown == {str(N2): 0, str(N3): pytest.approx(5, abs=0.3)}


def test_a_follower_that_was_away_is_not_stalled_when_it_returns(lead):
    node = lead()
    run(node, 10, reached={N2}, silent={N3})
    assert stalls(node) == {}
    run(node, 1, reached={N2})
    assert stalls(node) == {}


def test_entries_whose_bytes_move_count_as_reaching(lead):
    node = lead()
    stop = node.now + 60
    node.core.moved_at = lambda _: min(node.now, stop)
    assert 62 <= run(node, 70) < 62.4


@pytest.mark.parametrize("case", ["the followers write", "the transport reports no bytes"])
def test_it_waits_longer_for_what_it_cannot_see(lead, case):
    node = lead()
    if "transport" in case:
        node.core.moved_at = None
    assert 9.8 < run(node, 20, unsaved="write" in case) < 10.4


def test_small_entries_that_are_refused_for_lack_of_a_lost_entry_do_not_count(lead):
    node = lead(config=RaftConfig(max_append_entries=1))
    lost = node.core.last_index
    began = node.now
    while node.core.role is Role.LEADER and node.now < began + 5:
        node.propose("small")
        for sent in [sent for sent in node.out if sent.request.prev_log_index >= lost]:
            node.reply(sent, node.refusal(sent, lost - 1))
        node.out = [sent for sent in node.out if not sent.request.entries]
        run(node, 0.1)
    assert node.now < began + 2.5


@pytest.mark.parametrize(("size", "silent"), [(2, ()), (3, {N3}), (4, {N3}), (5, {N2, N3})])
def test_it_stays_if_the_others_are_no_majority_without_it(lead, size, silent):
    node = lead(size=size)
    assert run(node, 15, silent=silent) is None
    assert stalls(node)


def test_it_stays_with_a_hung_disk_if_nobody_else_can_be_elected():
    node = solo(size=2).lead()
    node.core.duties.begin_write(node.now)
    assert run(node, 15, reached={N2}) is None


def test_it_waits_as_long_as_a_slow_link_needs_for_the_request(lead):
    assert 12.5 < run(lead("a" * 1_000_000), 20) < 13.1


def test_a_new_leader_does_not_take_the_old_entries_of_followers_for_a_write(lead):
    node = lead()
    for progress in node.core.leadership.voters:
        progress.match_index = 0
        progress.become_probe(node.core.last_index)
    sent = Outgoing(N2, AppendEntriesRequest(node.core.term, node.core.node_id, 0, 0, (), 0))
    node.reply(sent, replace(node.success(sent), last_log_index=node.core.last_index - 1))
    assert not node.core.leadership.progress[N2].is_writing


@pytest.mark.parametrize(("has_committed", "seconds"), [(False, 4), (True, 2)])
def test_the_wait_after_a_resignation_is_doubled_until_the_next_commit(lead, has_committed, seconds):
    resigned, node = lead(), lead()
    run(resigned, 5)
    node.core.patience = resigned.core.patience
    node.core.counted_commit = resigned.core.counted_commit
    if has_committed:
        run(node, 1, reached={N2, N3})
        node.propose("b")
    assert run(node, 10) == pytest.approx(seconds, abs=0.4)


def test_small_requests_between_the_attempts_of_a_large_request_do_not_end_the_doubling():
    patience = Patience()
    for _ in range(2):
        patience.note_failure(125_000)
        patience.note_success(200)
    assert patience.seconds(2, 125_000) == 12
    patience.note_success(125_000)
    assert patience.seconds(2, 125_000) == 3
