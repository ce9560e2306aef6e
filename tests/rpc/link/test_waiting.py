"""The queues of a connection keep their order, pass on the places of cancelled callers, and forget nobody."""

from __future__ import annotations

import asyncio

from orbit_lite.rpc.link.waiting import PACE, Backlog, Load, Places, Watchers


class Seats:
    """Places that calls take and give back, and the order in which they were taken."""

    def __init__(self, free: int) -> None:
        self.free = free
        self.taken: list[str] = []
        self.places = Places(lambda: self.free)

    async def take(self, name: str) -> None:
        await self.places.take()
        self.free -= 1
        self.taken.append(name)

    def give_back(self) -> None:
        self.free += 1
        self.places.offer()


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_places_are_taken_in_the_order_of_asking() -> None:
    seats = Seats(1)
    tasks = [asyncio.create_task(seats.take(name)) for name in "abc"]
    await settle()
    assert seats.taken == ["a"]
    assert seats.places.waiters
    seats.give_back()
    late = asyncio.create_task(seats.take("late"))
    await settle()
    assert seats.taken == ["a", "b"], "who comes now waits behind the others"
    seats.give_back()
    seats.give_back()
    await asyncio.gather(*tasks, late)
    assert seats.taken == ["a", "b", "c", "late"]
    assert not seats.places.waiters
    assert not seats.places.offers


async def test_a_cancelled_waiter_passes_its_place_on() -> None:
    seats = Seats(0)
    first, second = [asyncio.create_task(seats.take(name)) for name in ("first", "second")]
    await settle()
    seats.give_back()
    first.cancel()  # it was offered the place and has not run since
    await settle()
    assert seats.taken == ["second"]
    await second


async def test_a_cancelled_waiter_gets_no_offer() -> None:
    seats = Seats(0)
    first, second = [asyncio.create_task(seats.take(name)) for name in ("first", "second")]
    await settle()
    first.cancel()
    await settle()
    seats.give_back()
    await second
    assert seats.taken == ["second"]


async def test_a_full_backlog_lets_one_after_the_other_go_when_it_has_room() -> None:
    backlog = Backlog(10)
    made: list[int] = []
    looks = 0

    async def make(number: int) -> None:
        nonlocal looks
        while backlog.is_full:
            await backlog.wait()
            looks += 1
        backlog.add(10, 0.0)
        made.append(number)

    backlog.add(10, 0.0)
    tasks = [asyncio.create_task(make(number)) for number in range(3)]
    await settle()
    assert made == []
    for done in range(1, 4):
        backlog.remove(10)
        await settle()
        assert made == list(range(done))
        assert looks == done, "those behind it are not even woken"
    await asyncio.gather(*tasks)


async def test_a_waiter_that_sends_no_message_does_not_delay_others() -> None:
    backlog = Backlog(10)
    backlog.add(10, 0.0)
    tasks = [asyncio.create_task(backlog.wait()) for _ in range(5)]
    await settle()
    tasks[1].cancel()
    backlog.remove(10)
    await settle()
    assert all(task.done() for task in tasks)


async def test_a_cancelled_maker_is_forgotten() -> None:
    backlog = Backlog(1)
    backlog.add(1, 0.0)
    waiting = asyncio.create_task(backlog.wait())
    await settle()
    waiting.cancel()
    await settle()
    backlog.remove(1)
    assert waiting.cancelled()
    assert not backlog.is_full


async def test_all_watchers_wake_except_the_cancelled_ones() -> None:
    watchers = Watchers()
    first, second, gone = [asyncio.create_task(watchers.wait()) for _ in range(3)]
    await settle()
    gone.cancel()
    await settle()
    assert not first.done()
    watchers.wake()
    await asyncio.gather(first, second)
    assert gone.cancelled()
    watchers.wake()


def test_a_peer_that_takes_little_gains_little_time() -> None:
    """Otherwise a peer could delay all others for ever with a byte now and then."""
    backlog = Backlog(10)
    backlog.add(1 << 20, 100.0)
    assert backlog.taken_at == 100.0
    backlog.took(1, 130.0)
    assert 100.0 < backlog.taken_at < 100.001
    backlog.took(10 * PACE, 130.0)
    assert 110.0 < backlog.taken_at < 110.001
    backlog.took(1 << 20, 130.0)
    assert backlog.taken_at == 130.0
    backlog.add(1, 140.0)
    assert backlog.taken_at == 130.0, "more to wait for is no progress"
    backlog.remove((1 << 20) + 1)
    backlog.add(1, 150.0)
    assert backlog.taken_at == 150.0, "before that there was nothing to take"


def test_the_load_of_all_connections_has_a_limit() -> None:
    alarms: list[int] = []
    load = Load(100, lambda: alarms.append(load.size))
    one, other = Backlog(load=load), Backlog(1000, load)
    one.add(60, 0.0)
    other.add(40, 0.0)
    assert alarms == []
    other.add(1, 0.0)
    one.remove(60)
    assert alarms == [101]
    assert load.size == 41
