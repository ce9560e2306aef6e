"""A leader sends nothing again while its transport still carries it, and does so once that has ended."""

import pytest

from orbit_lite.model import NodeId
from tests.raft.makers import solo

N2 = NodeId("n2")


def answer_heartbeats(node, seconds):
    """Let time pass while all followers answer only heartbeats. Return the requests with entries that N2 gets."""
    node.out.clear()
    end = node.now + seconds
    while node.now < end:
        for sent in node.time_out():
            if not sent.request.entries:
                node.reply(sent, node.success(sent))
    return [sent for sent in node.out if sent.to == N2 and sent.request.entries]


@pytest.mark.parametrize("case", ["entries", "probe", "probe that heartbeats overtake", "an older copy fails"])
def test_entries_are_sent_again_only_when_the_transport_no_longer_carries_them(case):
    node = solo().elect()
    if "probe" not in case:
        node.acknowledge_all()
        node.propose("a")
    [sent] = [sent for sent in node.out if sent.to == N2 and sent.request.entries]
    if case == "probe that heartbeats overtake":
        [sent] = node.reply(sent, node.refusal(sent, 0))
    carried = {N2}
    node.core.is_carrying = carried.__contains__
    node.core.moved_at = lambda _: node.now
    if case == "an older copy fails":
        node.core.unreachable(sent, node.now)
        assert node.core.leadership.progress[N2].inflight_appends == 1
    assert answer_heartbeats(node, 30) == []
    carried.clear()
    [again] = answer_heartbeats(node, 0.5)
    assert again.request.entries == sent.request.entries
