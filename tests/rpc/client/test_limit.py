"""How the concurrency limit follows an endpoint's overload."""

from __future__ import annotations

from collections import deque
from math import inf

from orbit_lite.rpc.client.limit import CALM, LOWEST, ConcurrencyLimit


def saturate(limit: ConcurrencyLimit, *, latency: float, rate: float, now: float = 0.0) -> float:
    """Offer up to 1,000 calls at a time to a server that starts `rate` a second. Return the time at the end."""
    running: deque[tuple[float, float]] = deque()
    free_at = now
    for _ in range(20_000):
        while len(running) < 1000 and limit.has_room(now):
            free_at = max(now, free_at) + 1 / rate
            running.append((now, free_at + latency))
            limit.in_flight += 1
        started, now = running.popleft()
        limit.succeeded(started, now)
        limit.in_flight -= 1
    limit.in_flight = 0
    return now


def test_slow_calls_set_no_limit_by_default() -> None:
    saturate(limit := ConcurrencyLimit(None), latency=0.02, rate=1000)
    assert limit.value == inf


def test_shed_calls_lower_the_limit_once_a_round_and_calm_lifts_it() -> None:
    limit = ConcurrencyLimit(None)
    for _ in range(50):
        limit.overloaded(0.0, 1.0, calls=100)
    assert limit.value == 50
    for now in range(2, 30):
        limit.overloaded(now, now, calls=100)
    limit.in_flight = LOWEST
    assert limit.value == LOWEST
    assert not limit.has_room(29)
    limit.in_flight = 0
    assert limit.has_room(30 + CALM)
    assert limit.value == inf


def test_a_limit_grows_while_it_is_used() -> None:
    limit = ConcurrencyLimit(None)
    limit.overloaded(0.0, 0.0, calls=1)
    saturate(limit, latency=0.001, rate=100_000)
    assert 100 < limit.value < inf


def test_with_a_tolerance_it_settles_near_the_capacity_and_follows_slower_work() -> None:
    limit = ConcurrencyLimit(2.0)
    now = saturate(limit, latency=0.02, rate=1000)
    assert 20 <= limit.value <= 70
    saturate(limit, latency=0.2, rate=1000, now=now)
    assert limit.value > 100
