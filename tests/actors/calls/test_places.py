from __future__ import annotations

import math

import pytest

from orbit_lite.actors.calls.places import Places

LIMIT = 60_000  # 1,000 newcomers a second


def test_a_node_that_is_less_than_half_full_takes_everybody_at_once() -> None:
    places: Places[str] = Places(LIMIT)
    assert {places.delay(taken, 0.0, 0.0) for taken in range(LIMIT // 2)} == {0.0}


def test_a_crowded_node_takes_a_hundredth_of_its_places_at_once_and_then_one_by_one() -> None:
    places: Places[str] = Places(LIMIT)
    delays = [places.delay(LIMIT, 100.0, math.inf) for _ in range(603)]
    assert delays[:600] == [0.0] * 600
    assert delays[600:] == pytest.approx([0.0, 0.001, 0.002], abs=1e-6)


def test_a_pause_lets_as_many_come_at_once_again_and_no_more() -> None:
    places: Places[str] = Places(LIMIT)
    for now in (100.0, 10_000.0):
        delays = [places.delay(LIMIT, now, math.inf) for _ in range(1_600)]
        assert delays[-1] == pytest.approx(0.999, abs=0.002)


def test_an_actor_that_would_come_after_its_deadline_takes_no_turn() -> None:
    places: Places[str] = Places(LIMIT)
    for _ in range(1_101):
        places.delay(LIMIT, 100.0, math.inf)
    assert [places.delay(LIMIT, 100.0, 100.4) for _ in range(3)] == [None] * 3
    assert places.delay(LIMIT, 100.0, 101.0) == pytest.approx(0.501, abs=0.002)


def test_a_small_node_takes_a_hundred_a_second_all_the_same() -> None:
    places: Places[str] = Places(2)
    delays = [places.delay(2, 100.0, math.inf) for _ in range(202)]
    assert delays[-1] == pytest.approx(1.01)


def test_the_oldest_is_the_one_that_has_been_idle_longest() -> None:
    places: Places[str] = Places(2)
    assert places.oldest() is None
    places.idle.update(dict.fromkeys("abc"))
    del places.idle["a"]
    places.idle["a"] = None
    assert places.oldest() == "b"
