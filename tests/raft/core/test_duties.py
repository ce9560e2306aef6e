"""Answers wait for the write that holds what they promise."""

from orbit_lite.model import AppendEntriesResponse, NodeId, VoteResponse
from orbit_lite.raft.core.duties import Duties
from orbit_lite.raft.core.messages import Answer, HardState, InstallSnapshotResponse

ME = NodeId("me")


def test_a_new_term_withdraws_only_the_answers_about_a_log_that_is_not_durable():
    duties = Duties(HardState())
    durable, vote = AppendEntriesResponse(1, True, ME, 3), VoteResponse(1, True, ME)
    duties.answer(Answer("durable", durable))
    duties.answer(Answer("vote", vote), write=1)
    duties.answer(Answer("entries", AppendEntriesResponse(1, True, ME, 4)), write=1)
    duties.answer(Answer("snapshot", InstallSnapshotResponse(1, ME, 100)), write=1)
    duties.ballot_changed()
    duties.withdraw(2)
    assert {answer.token: answer.response for answer in duties.take_answers(1)} == {
        "durable": durable,
        "vote": vote,
        "entries": AppendEntriesResponse(2, False, ME, 4),
        "snapshot": InstallSnapshotResponse(2, ME, 0),
    }
