"""Calls that wait for each other in a circle: on one node, across nodes, and with transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import pytest

from orbit_lite.actors import ActorContext, ActorSystem, actor, read_only
from orbit_lite.errors import ConfigurationError, DeadlockError, Executed
from orbit_lite.model import AddressableReference
from tests.helpers.counter import Count

if TYPE_CHECKING:
    from tests.actors.transactions.cluster import Cluster as World

    Cluster = Callable[..., World]


@actor("Friend")
class Friend:
    context: ActorContext

    async def greet(self, *others: str) -> list[str]:
        """Call the next of the others, which calls the one after it."""
        await asyncio.sleep(0.01)
        if not others:
            return []
        try:
            return [others[0], *await self.context.actor(Friend, others[0]).greet(*others[1:])]
        except DeadlockError as error:
            return [f"{type(error).__name__} {error.executed is Executed.NO}"]


LOST = "DeadlockError True"


@actor("Counter")
class Counter:
    state: Count
    context: ActorContext

    async def add(self, *others: str) -> int:
        self.state.value += 1
        await asyncio.sleep(0.01)
        if others:
            await self.context.actor(Counter, others[0]).add(*others[1:])
        return self.state.value


async def timed(work: Awaitable[Any]) -> tuple[Any, float]:
    loop = asyncio.get_running_loop()
    began = loop.time()
    return await work, loop.time() - began


@pytest.mark.parametrize("nodes", [1, 3])
async def test_two_actors_that_call_each_other_do_not_wait_for_their_time_to_end(cluster: Cluster, nodes: int) -> None:
    world = cluster(Friend, nodes=nodes)
    for one, other in ("ab", "cd", "ef"):
        calls = (
            world.any.ref("Friend", one).invoke("greet", other),
            world.any.ref("Friend", other).invoke("greet", one),
        )
        answers, took = await timed(asyncio.gather(*calls))
        assert took < 1
        assert answers in ([[LOST], [one]], [[other], [LOST]])


@pytest.mark.parametrize("seconds", [3.5, 14.0, 26.0])
async def test_a_circle_ends_soon_however_long_its_actors_worked_before(cluster: Cluster, seconds: float) -> None:
    @actor("Friend")
    class Slow(Friend):
        async def work(self, other: str) -> list[str]:
            await asyncio.sleep(seconds)
            return await self.greet(other)

    node = cluster(Slow, nodes=1).any
    working = asyncio.gather(node.ref("Friend", "a").invoke("work", "b"), node.ref("Friend", "b").invoke("work", "a"))
    await asyncio.sleep(0.1)
    waiting = asyncio.gather(*(node.ref("Friend", key).invoke("greet") for key in "ab"))  # they start the searches
    (answers, _), took = await timed(asyncio.gather(working, waiting))
    assert [LOST] in answers
    assert took < seconds + 1.5


@pytest.mark.parametrize("nodes", [1, 3])
async def test_one_call_of_a_long_circle_fails(cluster: Cluster, nodes: int) -> None:
    world = cluster(Friend, nodes=nodes)
    names = "abcde"
    calls = (world.any.ref("Friend", one).invoke("greet", names[(at + 1) % 5]) for at, one in enumerate(names))
    answers, took = await timed(asyncio.gather(*calls))
    assert took < 1
    assert answers.count([LOST]) == 1


async def test_an_actor_that_calls_itself_through_another_node_learns_it_soon(cluster: Cluster) -> None:
    world = cluster(Friend)
    for one, other in ("ab", "cd", "ef", "gh"):
        if world.home_of("Friend", one) is not world.home_of("Friend", other):
            answer, took = await timed(world.any.ref("Friend", one).invoke("greet", other, one))
            assert took < 1
            assert answer == [other, LOST]


@actor("Mirror", reentrant=True)
class Mirror:
    context: ActorContext

    async def look(self, *others: str) -> list[str]:
        if not others:
            return ["seen"]
        return [others[0], *await self.context.actor(Mirror, others[0]).look(*others[1:])]


@pytest.mark.parametrize("nodes", [1, 3])
async def test_a_reentrant_actor_answers_what_its_own_method_has_caused(cluster: Cluster, nodes: int) -> None:
    world = cluster(Mirror, nodes=nodes)
    for one, other in ("ab", "cd", "ef"):
        answer, took = await timed(world.any.ref("Mirror", one).invoke("look", other, one, other))
        assert took < 1
        assert answer == [other, one, other, "seen"]


def test_an_actor_with_a_state_cannot_be_reentrant() -> None:
    class Durable:
        state: Count

    with pytest.raises(ConfigurationError, match="cannot be reentrant"):
        actor("Durable", reentrant=True)(Durable)


async def test_a_transaction_gives_way_in_a_circle_with_plain_calls(cluster: Cluster) -> None:
    world = cluster(Counter)

    async def both(node: ActorSystem, *keys: str) -> None:
        for key in keys:
            await node.ref("Counter", key).invoke("add")
            await asyncio.sleep(0.01)

    calls = [
        call
        for node in world.systems.values()
        for call in (node.run_transaction(both, [node, "a", "b"]), node.ref("Counter", "b").invoke("add", "a"))
    ]
    _, took = await timed(asyncio.gather(*calls))
    assert took < 15  # half of the calls' time
    assert [await world.any.ref("Counter", key).invoke("add") for key in "ab"] == [9, 9]


async def test_calls_that_wait_long_but_in_no_circle_are_left_alone(cluster: Cluster) -> None:
    node = cluster(Counter).any
    counts = await asyncio.gather(*(node.ref("Counter", "a").invoke("add", "b") for _ in range(30)))
    assert {*counts} == {*range(1, 31)}


@actor("Slow")
class Slow:
    async def work(self) -> None:
        await asyncio.sleep(1.0)


async def test_an_overloaded_node_looks_through_its_calls_once_for_all_searches(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = cluster(Slow, nodes=1).any
    passes: list[float] = []
    all_calls = system._in_flight.all_calls

    def counted() -> list[Any]:
        passes.append(asyncio.get_running_loop().time())
        return all_calls()

    monkeypatch.setattr(system._in_flight, "all_calls", counted)
    calls = [asyncio.create_task(system.ref("Slow", key).invoke("work")) for key in range(50) for _ in range(3)]
    await asyncio.gather(*calls)
    assert 0 < len(passes) == len(set(passes))


@actor("Reader")
class Reader:
    context: ActorContext

    @read_only
    async def read(self, seconds: float, then: str = "") -> None:
        await asyncio.sleep(seconds)
        if then:
            await self.context.actor(Reader, then).read(0)


async def test_overlapping_readers_do_not_postpone_a_move(cluster: Cluster) -> None:
    system = cluster(Reader, nodes=1).any
    async with asyncio.TaskGroup() as group:
        for number in range(20):
            group.create_task(system.ref("Reader", "a").invoke("read", 0.5))
            await asyncio.sleep(0.2)
            if not number:
                move = group.create_task(system.move([AddressableReference.of("Reader", "a")]))
    assert await move == 1


async def test_a_move_fails_no_readers_that_call_each_other(cluster: Cluster) -> None:
    system = cluster(Reader, nodes=1).any
    reading = asyncio.gather(
        system.ref("Reader", "a").invoke("read", 1, "b"), system.ref("Reader", "b").invoke("read", 1, "a")
    )
    await asyncio.sleep(0.5)
    await system.move([AddressableReference.of("Reader", key) for key in "ab"])
    assert await reading == [None, None]
