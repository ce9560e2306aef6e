"""A call of an idle actor has the same result and leaves the same behind, whether it runs at once or the plain way."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NoReturn

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors import ActorConfig, ActorContext, ActorSystem, actor
from orbit_lite.actors.call import current_call
from orbit_lite.actors.calls.in_flight import CALL_SIZE
from orbit_lite.directory import Placement
from orbit_lite.errors import InvocationFailed, OrbitError, OverloadedError, TimeoutError
from orbit_lite.model import AddressableReference, InvocationRequest, Json, NodeId
from orbit_lite.model.ports import PassOn
from orbit_lite.testing.clock import VirtualTimeLoop
from tests import needs
from tests.helpers.systems import make_system

OTHER = NodeId("node-2")
MEMORY = 1 << 16
ONE, TWO = AddressableReference.of("Worker", "one"), AddressableReference.of("Worker", "two")


@dataclass
class Pair:
    left: int
    right: str


class Unreadable(dict[str, int]):
    def items(self) -> NoReturn:
        raise RuntimeError("no items")


@actor("Worker", errors=[ZeroDivisionError])
class Worker:
    context: ActorContext

    def __init__(self) -> None:
        self.seen: list[object] = []

    async def note(self, value: Json) -> int:
        self.seen.append(value)
        return len(self.seen)

    async def give_back(self, value: object) -> object:
        return value

    async def pair(self, left: int, right: str) -> Pair:
        return Pair(left, right)

    async def wait(self, seconds: float) -> str:
        await asyncio.sleep(seconds)
        return f"waited {seconds}"

    async def clean_up(self) -> str:
        try:
            await asyncio.sleep(1000)
        finally:
            await asyncio.sleep(0.5)
            self.seen.append("clean")
        return "never"

    async def divide(self, by: int) -> float:
        return 1 / by

    async def refuse(self) -> None:
        raise InvocationFailed.because("not today")

    async def fail_late(self) -> None:
        await asyncio.sleep(0.1)
        raise KeyError("secret")

    async def exit(self) -> None:
        raise SystemExit

    async def give_up(self) -> None:
        raise asyncio.CancelledError

    async def no_json(self) -> object:
        return {1, 2}

    async def ask_other(self, value: Json) -> Any:
        return await self.context.actor("Worker", "two").invoke("note", value)

    async def ask_itself(self) -> Any:
        return await self.context.actor("Worker", "one").invoke("note", 1)

    async def ask_in_a_circle(self) -> Any:
        return await self.context.actor("Worker", "two").invoke("wait_and_ask", "one")

    async def wait_and_ask(self, key: str) -> Any:
        await asyncio.sleep(0.1)
        return await self.context.actor("Worker", key).invoke("note", 1)

    async def unreadable(self) -> object:
        return Unreadable(a=1)

    async def leave(self) -> str:
        self.context.deactivate()
        return "gone"

    async def leave_task(self) -> str:
        self.task = asyncio.create_task(self.context.actor("Worker", "two").invoke("note", "later"))
        return "left"

    async def count(self) -> AsyncGenerator[int, None]:
        yield 1

    def no_coroutine(self) -> Awaitable[str]:
        future = asyncio.get_running_loop().create_future()
        future.set_result("done")
        return future


CALLS = st.sampled_from(
    [
        ("note", "[1]"),
        ("note", '[{"value":2,"type_name":"dynamic"}]'),
        ("note", "[1,2]"),
        ("note", '[{"a":1}]'),
        ("note", "[nonsense"),
        ("give_back", '["ä\\n"]'),
        ("give_back", "[null]"),
        ("give_back", "[[1.5,{}]]"),
        ("give_back", "[123456789012345678901234567890]"),
        ("pair", '[1,"b"]'),
        ("pair", '["a",2]'),
        ("wait", "[0.5]"),
        ("clean_up", "[]"),
        ("divide", "[2]"),
        ("divide", "[0]"),
        ("refuse", "[]"),
        ("fail_late", "[]"),
        ("exit", "[]"),
        ("give_up", "[]"),
        ("no_json", "[]"),
        ("ask_other", "[7]"),
        ("ask_itself", "[]"),
        ("ask_in_a_circle", "[]"),
        ("unreadable", "[]"),
        ("leave", "[]"),
        ("leave_task", "[]"),
        ("no_coroutine", "[]"),
        ("count", "[]"),
        ("missing", "[]"),
    ]
)

Way = Callable[[ActorSystem, str, str], Awaitable[object]]


async def plain(system: ActorSystem, method: str, arguments: str) -> object:
    return await system.handle(InvocationRequest(ONE, method, arguments.encode()), source=None, timeout=5.0)


async def at_once(system: ActorSystem, method: str, arguments: str) -> object:
    return system.run_at_once(ONE, method, arguments.encode()) or await plain(system, method, arguments)


async def outcome(way: Way, system: ActorSystem, method: str, arguments: str) -> object:
    try:
        return await way(system, method, arguments)
    except OrbitError as error:
        text = error.message.partition(" (reference ")[0]  # which is random
        return type(error), text, error.executed, error.code, getattr(error, "raised", "")
    except RuntimeError as error:
        return repr(error)


async def story(way: Way, calls: list[tuple[str, str]]) -> list[object]:
    async with make_system(Worker) as system:
        assert [value async for value in system.stream(ONE, "count", [])] == [1]
        told = [await outcome(way, system, *call) for call in calls]  # this teaches what fits

        async def later(seconds: float, call: tuple[str, str]) -> object:
            await asyncio.sleep(seconds)
            return await outcome(way, system, *call)

        told += await asyncio.gather(*(later(number * 0.103, call) for number, call in enumerate(calls)))
        assert current_call.get() is None
        await asyncio.sleep(1)  # tasks that methods left behind end, too
        assert system.in_flight == 0
        told.append({name: (stats.calls, stats.errors) for name, stats in system.stats.methods.items()})
        told += [(view.calls, view.state, view.mailbox_depth) for view in system.snapshot()]
        return told


@pytest.mark.slow
@given(st.lists(CALLS, max_size=12))
def test_both_ways_tell_the_same_story(calls: list[tuple[str, str]]) -> None:
    async def both() -> None:
        assert await story(at_once, calls) == await story(plain, calls)

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(both())


ANSWERS = ["5", "late", "refused", "broken"]
"""What the other node does with a call."""


def other_node(system: ActorSystem, answer: str) -> PassOn:
    async def pass_on(node_id: NodeId, attempts: int, timeout: float) -> str:
        assert (node_id, attempts) == (OTHER, 1)
        assert timeout == pytest.approx(5.0)
        # The search for a deadlock follows the call through this node.
        assert [(call.id, call.away) for call in system.deadlocks._calls_of("call-1")] == [("call-1", OTHER)]
        await asyncio.sleep(0)
        if answer == "late":
            await asyncio.sleep(timeout)
            raise TimeoutError("too late")
        if answer == "refused":
            raise InvocationFailed.because("not there")
        if answer == "broken":
            raise KeyError(answer)
        return answer

    return pass_on


async def passed_on(system: ActorSystem, way: str, answers: list[str]) -> list[object]:
    """Make a call for an actor of another node for each answer. Return what callers and operators see."""
    told: list[object] = []
    for answer in answers:
        if way == "at once":
            begun = system.pass_on_at_once(ONE, "note", "call-1", 5.0, other_node(system, answer))
            assert begun is not None
        else:
            call = InvocationRequest(ONE, "note", b"[1]", call_id="call-1")
            begun = system.handle(call, source=None, timeout=5.0, pass_on=other_node(system, answer))
        try:
            told.append(await begun)
        except (OrbitError, KeyError) as error:
            told.append(repr(error))
    told += [(name, stats.calls, stats.errors) for name, stats in system.stats.methods.items()]
    return told


@pytest.mark.slow
@given(st.lists(st.sampled_from(ANSWERS), max_size=5))
@needs.fast_paths
def test_both_ways_pass_a_call_on_alike(answers: list[str]) -> None:
    async def both() -> None:
        ways = []
        for way in ("at once", "plain"):
            async with make_system(Worker, placement=Placement({"Worker": OTHER})) as system:
                ways.append(await passed_on(system, way, answers))
                assert system._in_flight.all_calls() == []  # nothing that was left to others is forgotten here
        assert ways[0] == ways[1]

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(both())


@pytest.fixture
async def worker(host: Callable[..., ActorSystem]) -> ActorSystem:
    """A system whose actor ONE is idle and has taken each kind of argument."""
    system = host(Worker)
    await plain(system, "note", "[1]")
    await plain(system, "wait", "[0.5]")
    return system


@needs.fast_paths
async def test_a_method_without_await_has_run_before_the_next_step(worker: ActorSystem) -> None:
    assert worker.run_at_once(ONE, "note", b"[1]") == "2"


async def test_a_method_that_may_wait_does_not_begin_at_once(worker: ActorSystem) -> None:
    assert worker.run_at_once(ONE, "wait", b"[0.5]") is None
    assert await plain(worker, "note", "[1]") == "2"


async def test_no_call_overtakes_a_method_that_waits(worker: ActorSystem) -> None:
    waiting = asyncio.create_task(worker.ref("Worker", "one").invoke("wait", 0.5))
    await asyncio.sleep(0.1)
    assert worker.run_at_once(ONE, "note", b"[1]") is None
    await waiting


async def test_a_draining_node_takes_no_call_at_once(worker: ActorSystem) -> None:
    await worker.drain(0.0)
    assert worker.run_at_once(ONE, "note", b"[1]") is None


@needs.fast_paths
async def test_actors_leave_in_the_order_of_their_last_calls(host: Callable[..., ActorSystem]) -> None:
    system = host(Worker, config=ActorConfig(max_addressables=2))
    for key in ("one", "two"):
        await system.ref("Worker", key).invoke("note", 1)
    assert system.run_at_once(ONE, "note", b"[1]") == "2"
    await system.ref("Worker", "three").invoke("note", 1)
    assert system.view(ONE) is not None
    assert system.view(TWO) is None


async def test_an_actor_whose_method_waits_leaves_its_place_to_nobody(host: Callable[..., ActorSystem]) -> None:
    system = host(Worker, config=ActorConfig(max_addressables=1))
    await plain(system, "wait", "[0.5]")
    waiting = asyncio.create_task(at_once(system, "wait", "[3.0]"))
    await asyncio.sleep(1.0)
    with pytest.raises(OverloadedError):
        await system.ref("Worker", "two").invoke("note", 1)
    assert await waiting == '"waited 3.0"'


@needs.fast_paths
async def test_a_call_that_runs_at_once_needs_none_of_the_memory_for_calls(host: Callable[..., ActorSystem]) -> None:
    system = host(Worker, config=ActorConfig(call_memory_bytes=MEMORY))
    await plain(system, "note", "[1]")
    waiting = [asyncio.create_task(system.ref("Worker", "two").invoke("wait", 1.0)) for _ in range(MEMORY // CALL_SIZE)]
    await asyncio.sleep(0.5)
    with pytest.raises(OverloadedError):
        await plain(system, "note", "[1]")
    assert system.run_at_once(ONE, "note", b"[1]") == "2"
    await asyncio.gather(*waiting, return_exceptions=True)


@needs.fast_paths
async def test_forwarded_calls_hold_memory_until_their_answers_come(host: Callable[..., ActorSystem]) -> None:
    system = host(Worker, placement=Placement({"Worker": OTHER}), config=ActorConfig(call_memory_bytes=MEMORY))

    async def pass_on(*_: object) -> str:
        return "5"

    for _ in range(2):
        begun = [system.pass_on_at_once(ONE, "note", "", 5.0, pass_on) for _ in range(MEMORY // CALL_SIZE)]
        assert [await call for call in begun if call is not None] == ["5"] * (MEMORY // CALL_SIZE - 1)
