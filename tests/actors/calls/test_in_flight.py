from __future__ import annotations

import asyncio
import math

import pytest

from orbit_lite.actors.call import ActorCall, Stage
from orbit_lite.actors.calls.in_flight import CALL_SIZE, InFlight
from orbit_lite.errors import OverloadedError, TimeoutError
from orbit_lite.model import AddressableReference, NodeId

MEMORY = 100 * CALL_SIZE


def call(deadline: float = math.inf, *, size: int = 0) -> ActorCall:
    """Return a call that waits for its turn."""
    made = ActorCall(None, AddressableReference.of("Account", "alice"), "credit", size=size)
    made.deadline = deadline
    made.stage = Stage.WAITING
    made.turn = asyncio.get_running_loop().create_future()
    return made


async def test_calls_end_when_their_time_is_over_in_whatever_order_they_came() -> None:
    in_flight = InFlight(MEMORY)
    loop = asyncio.get_running_loop()
    ended: list[float] = []
    for deadline in (5.0, 1.0, 3.0, math.inf, 1.0):
        one = call(deadline)
        in_flight.add(one)
        assert one.turn is not None
        one.turn.add_done_callback(lambda _: ended.append(round(loop.time(), 3)))
    await asyncio.sleep(10.0)
    assert ended == [1.0, 1.0, 3.0, 5.0]


async def test_a_call_that_has_ended_is_not_ended_again() -> None:
    in_flight = InFlight(MEMORY)
    one = call(1.0)
    in_flight.add(one)
    in_flight.remove(one)
    assert one.is_over
    await asyncio.sleep(2.0)
    assert one.ending is None


async def test_the_end_of_one_call_does_not_scan_all_deadlines() -> None:
    """Else ten thousand calls that end one after the other would cost a hundred million checks."""
    in_flight = InFlight(1 << 40)
    looks = 0

    class Watched(ActorCall):
        @property
        def deadline(self) -> float:
            nonlocal looks
            looks += 1
            return self._when

        @deadline.setter
        def deadline(self, value: float) -> None:
            self._when = value

    count = 10_000
    for number in range(count):
        one = Watched(None, AddressableReference.of("Account", number), "credit")
        one.deadline = 1.0 + number * 1e-6
        one.stage = Stage.WAITING
        in_flight.add(one)
    await asyncio.sleep(2.0)
    assert all(isinstance(one.ending, TimeoutError) for one in in_flight)
    assert looks < 10 * count


async def test_all_calls_together_hold_no_more_than_the_limit() -> None:
    in_flight = InFlight(MEMORY)
    calls = [call() for _ in range(99)]
    for one in calls:
        in_flight.add(one)
    with pytest.raises(OverloadedError, match="99 calls hold"):
        in_flight.add(call())
    in_flight.remove(calls[0])
    in_flight.add(call())


async def test_large_calls_leave_room_for_small_ones() -> None:
    in_flight = InFlight(MEMORY)
    large = call(size=39 * CALL_SIZE)
    in_flight.add(large)
    with pytest.raises(OverloadedError):
        in_flight.add(call(size=39 * CALL_SIZE))
    in_flight.grow(large, 40 * CALL_SIZE)
    with pytest.raises(OverloadedError, match="call_memory_bytes"):
        in_flight.grow(large, 10 * CALL_SIZE)
    small = [call() for _ in range(19)]
    for one in small:
        in_flight.add(one)
    for one in (large, *small):
        in_flight.remove(one)
    assert repr(in_flight) == "<InFlight 0 calls, 0 bytes>"


async def test_a_call_that_another_node_runs_keeps_its_memory_and_holds_nobody_up() -> None:
    in_flight = InFlight(MEMORY)
    here, there = call(1.0), call(1.0, size=CALL_SIZE)
    in_flight.add(here)
    in_flight.add(there)
    in_flight.hand_over(there, NodeId("node-2"))
    waiting = asyncio.create_task(in_flight.quiet(100.0))
    await asyncio.sleep(0)
    in_flight.remove(here)
    await waiting
    await asyncio.sleep(2.0)
    assert there.ending is None
    assert repr(in_flight) == f"<InFlight 0 calls, {2 * CALL_SIZE} bytes>"


async def test_quiet_takes_no_longer_than_it_may() -> None:
    in_flight = InFlight(MEMORY)
    await in_flight.quiet(10.0)
    in_flight.add(call())
    loop = asyncio.get_running_loop()
    await asyncio.gather(in_flight.quiet(2.0), in_flight.quiet(3.0))
    assert loop.time() == pytest.approx(3.0)
