"""When an address is dialled again."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite._base.backoff import Backoff, Redial

pytestmark = pytest.mark.quick


def test_the_distance_grows_with_each_failure_up_to_its_largest() -> None:
    """grpc/doc/connection-backoff.md: times 1.6, from 1 s to 120 s, varied by a fifth."""
    redial, distances = Redial(Backoff()), []
    for _ in range(12):
        redial.failed(100.0, 0.5)
        distances.append(redial.next_dial - 100.0)
    assert distances[:4] == pytest.approx([1.0, 1.6, 2.56, 4.096])
    assert distances[-1] == 120.0
    for draw, part in ((0.0, 0.8), (1.0, 1.2)):
        redial.failed(0.0, draw)
        assert redial.next_dial == pytest.approx(120.0 * part)


def test_a_connection_that_does_not_last_counts_as_a_failed_dial() -> None:
    redial = Redial(Backoff())
    until = redial.opened(10.0, 0.5)
    redial.ended(10.5, until, well=False)
    assert (redial.failures, redial.next_dial) == (1, 11.0)
    until = redial.opened(11.0, 0.5)
    assert until == pytest.approx(12.6), "the next one has to last longer"
    redial.ended(12.6, until, well=False)
    assert redial.failures == 0


def test_a_connection_that_served_may_end_as_early_as_its_peer_likes() -> None:
    redial = Redial(Backoff())
    redial.failed(0.0, 0.5)
    redial.ended(1.1, redial.opened(1.0, 0.5), well=True)
    assert (redial.failures, redial.next_dial) == (0, 1.0)


@given(failures=st.integers(1, 10**9), draw=st.floats(0, 1))
def test_a_wait_is_drawn_between_its_bounds_and_never_overflows(failures: int, draw: float) -> None:
    wait = Backoff(0.1, 5.0, low=0.5, high=1.0).after(failures, draw)
    assert 0.05 <= wait <= 5.0
