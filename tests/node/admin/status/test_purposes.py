"""What operators read about the scheduled calls of workflows."""

from __future__ import annotations

import pytest

from orbit_lite.model import AddressableReference, LaterCall, RecordedCall
from orbit_lite.model.records import FAILED_RUN_DUE, QUEUED_RUN_DUES, SCHEDULE_DUE
from orbit_lite.node.admin.status.purposes import next_time_of, purpose_of


@pytest.mark.parametrize(
    ("method", "arguments", "due", "purpose", "next_time"),
    [
        ("$workflow", '["mark","nightly","ab12",5000,"one"]', SCHEDULE_DUE, "runs nightly on a schedule", 5000),
        ("$workflow", '["expire","order-7",6000]', FAILED_RUN_DUE, "deletes an ended run", 6000),
        ("$workflow", '["wake","order-7"]', QUEUED_RUN_DUES[9], "has a run that waits in a queue", 0),
        ("$workflow", '["wake","order-7"]', 7000, "wakes a waiting run", 7000),
        ("remind", "[]", SCHEDULE_DUE, "", SCHEDULE_DUE),
    ],
)
def test_a_dormant_call_shows_the_time_of_what_it_stands_for(method, arguments, due, purpose, next_time):
    call = LaterCall("name", AddressableReference.of("Order", "a"), method, arguments, due)
    assert (purpose_of(call), next_time_of(RecordedCall(call, due))) == (purpose, next_time)
    assert next_time_of(RecordedCall(call, None)) is None
