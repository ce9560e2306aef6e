"""The queues of a connection keep their order, pass on the places of cancelled callers, and forget nobody."""

from __future__ import annotations

import asyncio

from orbit_lite.rpc.link.budget import Backlog, Load
from orbit_lite.rpc.link.waiting import PACE, Places, Watchers
from tests.helpers.waiting import settle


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
    backlog = Backlog(Load(1 << 30), 10)
    made: list[int] = []
    looks = 0

    async def make(number: int) -> None:
        nonlocal looks
        while backlog.is_full:
            await backlog.wait()
            looks += 1
        backlog.count_reply(10, is_unary=False)
        made.append(number)

    backlog.count_reply(10, is_unary=False)
    tasks = [asyncio.create_task(make(number)) for number in range(3)]
    await settle()
    assert made == []
    for done in range(1, 4):
        backlog.count_reply(-10, is_unary=False)
        await settle()
        assert made == list(range(done))
        assert looks == done, "those behind it are not even woken"
    await asyncio.gather(*tasks)


async def test_a_waiter_that_sends_no_message_does_not_delay_others() -> None:
    backlog = Backlog(Load(1 << 30), 10)
    backlog.count_reply(10, is_unary=False)
    tasks = [asyncio.create_task(backlog.wait()) for _ in range(5)]
    await settle()
    tasks[1].cancel()
    backlog.count_reply(-10, is_unary=False)
    await settle()
    assert all(task.done() for task in tasks)


async def test_a_cancelled_maker_is_forgotten() -> None:
    backlog = Backlog(Load(1 << 30), 1)
    backlog.count_reply(1, is_unary=False)
    waiting = asyncio.create_task(backlog.wait())
    await settle()
    waiting.cancel()
    await settle()
    backlog.count_reply(-1, is_unary=False)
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
    backlog = Backlog(Load(1 << 30), 10)
    backlog.taken_at = 100.0
    backlog.took(1, 130.0)
    assert 100.0 < backlog.taken_at < 100.001
    backlog.took(10 * PACE, 130.0)
    assert 110.0 < backlog.taken_at < 110.001
    backlog.took(1 << 20, 130.0)
    assert backlog.taken_at == 130.0


class Held:
    """A stream that holds bytes on a connection of its own."""

    def __init__(self, load: Load, owner: str, size: int) -> None:
        self.is_evicted = False
        self.backlog = Backlog(load)
        self.backlog.owner = owner
        self.backlog.hold(self, size)
        load.admit(self.backlog, self)

    def evict(self, reason: str) -> None:
        self.is_evicted = True


async def test_the_peer_that_holds_most_on_all_its_connections_loses_a_stream() -> None:
    load = Load(200)
    streams = [Held(load, "greedy", 70), Held(load, "greedy", 60), Held(load, "modest", 100)]
    assert [stream.is_evicted for stream in streams] == [True, False, False]
    streams[0].backlog.free(streams[0], 70)
    assert load.size == 160


async def test_new_replies_displace_only_a_part_of_the_budget_in_one_turn() -> None:
    load = Load(100)
    old = [Held(load, "greedy", 20) for _ in range(5)]
    assert [Held(load, name, 20).is_evicted for name in "abc"] == [False, True, True]
    await settle()
    assert not Held(load, "d", 20).is_evicted
    assert sum(stream.is_evicted for stream in old) == 2


async def test_more_places_may_become_free_than_calls_wait() -> None:
    seats = Seats(0)
    waiting = asyncio.create_task(seats.take("a"))
    await settle()
    seats.free = 2
    seats.give_back()
    await waiting
    assert (seats.taken, seats.places.offers) == (["a"], 0)


async def test_a_backlog_logs_no_error_when_its_last_waiters_have_gone(caplog) -> None:
    backlog = Backlog(Load(1000), max_unsent=10)
    backlog.count_reply(10, is_unary=True)
    waiting = asyncio.gather(backlog.wait(), backlog.wait_to_start("/s/M"))
    await settle()
    backlog.count_reply(-10, is_unary=True)
    backlog.start_next()
    await waiting
    await settle()
    assert not caplog.records
