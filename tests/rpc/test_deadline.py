"""Deadlines as values."""

from __future__ import annotations

import pytest
from grpclib.metadata import Deadline as GrpclibDeadline

from orbit_lite.rpc.deadline import Deadline

pytestmark = pytest.mark.quick


def test_remaining_time_shrinks_to_zero_and_stays_there() -> None:
    deadline = Deadline.after(5.0, now=100.0)
    assert deadline.remaining(now=100.0) == 5.0
    assert deadline.remaining(now=104.0) == 1.0
    assert deadline.remaining(now=200.0) == 0.0
    assert not deadline.is_over(now=104.0)
    assert deadline.is_over(now=105.0)


def test_the_earlier_of_several_counts_and_none_is_never() -> None:
    early, late = Deadline(1.0), Deadline(2.0)
    assert Deadline.min(late, None, early) == early
    assert Deadline.min(None, None) is None
    assert Deadline.min() is None


def test_a_deadline_of_grpclib_is_taken() -> None:
    deadline = Deadline.of(GrpclibDeadline.from_timeout(60.0))
    assert 59.0 < deadline.remaining() <= 60.0
    assert Deadline.of(deadline) is deadline
    assert 0.0 <= deadline.time_remaining() <= 60.0


def test_other_objects_are_not_accepted_as_deadlines() -> None:
    with pytest.raises(TypeError, match="must be a Deadline"):
        Deadline.of(3.0)
