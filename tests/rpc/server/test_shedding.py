"""Which calls a server sheds."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.rpc.server.shedding import Shedder


def waits(arrivals: Iterable[float], cost: float, *, start: float = 0.0) -> list[float | None]:
    """Serve calls in order with a limit of 1 s. Return each one's queue time, or None if it was shed."""
    shedder, now = Shedder(1.0), start
    found: list[float | None] = []
    for arrived in arrivals:
        now = max(now, arrived)
        found.append(now - arrived if shedder.admit(arrived, now) else None)
        now += 0.0 if found[-1] is None else cost
    return found


def test_at_twice_the_capacity_half_of_the_calls_are_served_in_time() -> None:
    served = [wait for wait in waits((n / 200 for n in range(4000)), 0.01)[-1000:] if wait is not None]
    assert 490 <= len(served) <= 510
    assert max(served) <= 1.0


def test_a_pause_of_the_process_sheds_nothing() -> None:
    assert None not in waits((n / 100 for n in range(6000)), 0.0001, start=60.0)


def test_bursts_shed_nothing() -> None:
    assert None not in waits((10.0 * (n // 300) for n in range(3000)), 0.01)


def test_a_few_callers_of_a_handler_that_blocks_shed_nothing() -> None:
    assert None not in waits((3.0 * n for n in range(100)), 3.0, start=24.0)
