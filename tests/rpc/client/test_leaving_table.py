"""What leaving a call's block does, for every state of the call."""

from itertools import product

from orbit_lite.rpc.client.calls.leaving import Facts, Leaving, way_to_leave
from orbit_lite.rpc.client.calls.states import SENDING, SENT, Request

ALL = [
    Facts(*values) for values in product(*(Request if name == "request" else (False, True) for name in Facts._fields))
]


def test_requests_that_were_neither_ended_nor_answered_are_never_dropped_silently():
    unfinished = [call for call in ALL if call.is_running and call.request is SENDING and call.has_sent]
    assert Leaving.CLOSE not in {way_to_leave(call) for call in unfinished if not call.is_read}


def test_leaving_waits_without_a_limit_only_for_a_single_reply_to_a_whole_request():
    waiting = [call for call in ALL if way_to_leave(call) is Leaving.AWAIT_STATUS]
    assert {(call.request, call.has_one_reply, call.is_running) for call in waiting} == {(SENT, True, True)}


def test_only_a_status_that_has_arrived_is_read_without_a_wait():
    assert {call.is_answered for call in ALL if way_to_leave(call) is Leaving.READ_STATUS} == {True}
