"""When a breaker opens, probes and recovers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ConnectError, ConnectionLost, InvocationFailed, LoadShed, OrbitError
from orbit_lite.rpc import BreakerConfig, DeadlineExceeded, Internal, NotFound, Unavailable, UnknownError
from orbit_lite.rpc.client.breaker import Breaker, BreakerState, is_fault


def opened() -> Breaker:
    """Return a breaker that opened at time 0."""
    breaker = Breaker(BreakerConfig())
    for now in range(-4, 1):
        assert breaker.state(now) is BreakerState.CLOSED
        breaker.failed(now, now, 1.0)
    return breaker


def test_five_failures_in_a_row_open_it_and_then_it_admits_one_probe() -> None:
    breaker = opened()
    assert breaker.state(0.5) is BreakerState.OPEN
    assert [breaker.admit(now) for now in (0.5, 1.0, 1.1)] == [False, True, False]
    assert breaker.state(1.1) is BreakerState.HALF_OPEN


def test_a_success_ends_the_row() -> None:
    breaker = Breaker(BreakerConfig(failures=2))
    for now in range(9):
        breaker.failed(now, now, 1.0)
        breaker.succeeded(now, now)
    assert not breaker.is_open


def test_calls_that_were_in_flight_together_count_once() -> None:
    breaker = Breaker(BreakerConfig())
    for _ in range(100):
        breaker.failed(0.0, 1.0, 1.0)
    assert breaker.failures == 1


def test_each_failed_probe_doubles_the_time_open() -> None:
    breaker, waits = opened(), []
    for _ in range(5):
        breaker.admit(now := breaker.probe_at)
        breaker.failed(now, now, 1.0)
        waits.append(breaker.probe_at - now)
    assert waits == [2, 4, 8, 10, 10]


def test_only_a_probe_closes_it_and_then_its_share_grows() -> None:
    breaker = opened()
    breaker.admit(1.0)
    breaker.succeeded(-1.0, 1.0)
    assert breaker.share(1.0) == 0
    breaker.succeeded(1.0, 1.0)
    assert [breaker.share(now) for now in (1, 6, 11)] == [0.1, 0.5, 1.0]
    assert [breaker.state(now) for now in (6, 11)] == [BreakerState.RECOVERING, BreakerState.CLOSED]


@given(st.lists(st.tuples(st.sampled_from(["admit", "fail", "succeed"]), st.floats(0, 20), st.floats(0, 20))))
def test_it_closes_once_failures_stop_even_if_no_probe_ends(steps: list[tuple[str, float, float]]) -> None:
    breaker, now = opened(), 0.0
    for step, pause, took in steps:
        now += pause
        if step == "admit":
            assert (breaker.share(now) > 0) == breaker.admit(now)
        elif step == "fail":
            breaker.failed(now - took, now, 0.5)
        else:
            breaker.succeeded(now - took, now)
    assert breaker.admit(now + 11)
    assert breaker.admit(now + 22)
    assert not breaker.is_open


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (ConnectionLost("reset"), True),
        (Unavailable("no upstream"), True),
        (Unavailable("the actor's home is gone", metadata={"orbit-executed": "no"}), False),
        *((kind(""), False) for kind in (NotFound, UnknownError, Internal, InvocationFailed, DeadlineExceeded)),
        *((kind(""), False) for kind in (ConnectError, LoadShed)),
    ],
)
def test_only_faults_of_the_endpoint_count(error: OrbitError, counts: bool) -> None:
    assert is_fault(error, BreakerConfig()) is counts


def test_a_stream_that_is_cut_every_hour_does_not_open_it() -> None:
    breaker = Breaker(BreakerConfig())
    for hour in range(9):
        breaker.failed(3600 * hour, 3600 * (hour + 1), 1.0)
    assert breaker.state(3600 * 9) is BreakerState.CLOSED


def test_a_call_that_was_no_probe_does_not_close_it() -> None:
    breaker = opened()
    breaker.succeeded(0.1, 0.2)
    assert breaker.state(0.3) is BreakerState.OPEN


def test_a_breaker_that_is_off_never_opens() -> None:
    breaker = Breaker(BreakerConfig(failures=None))
    for now in range(20):
        breaker.failed(now, now, 1.0)
    assert not breaker.is_open
