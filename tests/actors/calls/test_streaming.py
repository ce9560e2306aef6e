"""Methods that are async generators: their values come one at a time, and so do the actor's calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

import pytest

from orbit_lite.actors import ActorSystem, actor
from orbit_lite.errors import ConnectionLost, DrainingError, Executed, InvocationFailed, TimeoutError
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId

pytestmark = pytest.mark.quick

Host = Callable[..., ActorSystem]
OTHER = NodeId("n2")


@actor("Ledger")
class Ledger:
    made: list[int]
    ended: asyncio.Event

    def __init__(self) -> None:
        Ledger.made, Ledger.ended = [], asyncio.Event()

    async def history(self, count: int) -> AsyncGenerator[int, None]:
        try:
            for number in range(count):
                Ledger.made.append(number)
                yield number
        finally:
            Ledger.ended.set()

    async def broken(self) -> AsyncGenerator[int, None]:
        yield 1
        raise ValueError("secret")

    async def strange(self) -> AsyncGenerator[object, None]:
        yield object()

    async def size(self) -> int:
        return 7


async def test_values_come_in_their_order_and_the_next_is_made_when_one_was_taken(host: Host) -> None:
    seen = []
    async for value in host(Ledger).ref("Ledger", "a").stream("history", 5):
        seen.append(value)
        assert len(Ledger.made) <= len(seen) + 2  # one waits to be taken, one to be put
    assert seen == [0, 1, 2, 3, 4]


async def test_other_calls_wait_until_the_last_value(host: Host) -> None:
    ledger = host(Ledger).ref("Ledger", "a")
    async with aclosing(ledger.stream("history", 3)) as values:
        await anext(values)
        other = asyncio.create_task(ledger.invoke("size"))
        await asyncio.sleep(0)
        assert [value async for value in values] == [1, 2]
    assert await other == 7


async def test_a_caller_that_stops_early_ends_the_method(host: Host) -> None:
    ledger = host(Ledger).ref("Ledger", "a")
    async with aclosing(ledger.stream("history", 100)) as values:
        await anext(values)
    assert Ledger.ended.is_set()
    assert await ledger.invoke("size") == 7


async def test_the_time_limit_ends_a_method_whose_values_nobody_takes(host: Host) -> None:
    ledger = host(Ledger).ref("Ledger", "a")
    async with aclosing(ledger.stream("history", 100, timeout=0.02)) as values:
        await anext(values)
        await Ledger.ended.wait()
        assert await ledger.invoke("size") == 7
        with pytest.raises(TimeoutError) as late:
            async for _ in values:
                pass
    assert late.value.executed is Executed.MAYBE


async def test_an_error_of_the_method_comes_after_its_values(host: Host) -> None:
    values = host(Ledger).ref("Ledger", "a").stream("broken")
    assert await anext(values) == 1
    with pytest.raises(InvocationFailed, match="ValueError") as failed:
        await anext(values)
    assert failed.value.executed is Executed.YES


async def test_a_value_that_is_no_json_is_named(host: Host) -> None:
    with pytest.raises(InvocationFailed, match="returned no JSON"):
        async for _ in host(Ledger).ref("Ledger", "a").stream("strange"):
            pass


async def test_a_method_is_called_in_the_form_that_it_has(host: Host) -> None:
    ledger = host(Ledger).ref("Ledger", "a")
    with pytest.raises(InvocationFailed, match="use `stream`") as refused:
        await ledger.invoke("history", 1)
    assert refused.value.executed is Executed.NO
    with pytest.raises(InvocationFailed, match="use `invoke`"):
        async for _ in ledger.stream("size"):
            pass


async def test_values_of_an_actor_elsewhere_come_from_its_node(host: Host) -> None:
    class There:
        nodes = (OTHER,)

        async def stream(
            self, node_id: NodeId, request: InvocationRequest, *, timeout: float | None = None
        ) -> AsyncGenerator[JsonText, None]:
            assert (node_id, request.arguments) == (OTHER, "[2]")
            assert request.reference == AddressableReference.of("Remote", "a")
            yield "1"
            yield b"[2]"

    system = host(hosts=There(), invoker=There())
    assert [value async for value in system.ref("Remote", "a").stream("history", 2)] == [1, [2]]


@pytest.mark.parametrize(
    ("before", "executed", "seen"),
    [([], Executed.NO, [2]), ([], Executed.MAYBE, ["lost"]), (["1"], Executed.NO, [1, "lost"])],
)
async def test_a_stream_is_retried_only_if_it_has_not_begun(host, before, executed, seen):
    class There:
        nodes = (OTHER,)
        has_failed = False

        async def stream(self, node_id, request, *, timeout):
            if not self.has_failed:
                self.has_failed = True
                for value in before:
                    yield value
                raise ConnectionLost("lost", executed=executed)
            yield "2"

    values, system = [], host(hosts=There(), invoker=There(), idempotent={"/Remote/history"})
    try:
        async for value in system.ref("Remote", "a").stream("history"):
            values.append(value)  # noqa: PERF401  # those before the error count
    except ConnectionLost as error:
        values.append(error.message)
    assert values == seen


async def test_a_node_that_drains_streams_only_for_the_tasks_of_running_methods(host):
    begun, go = asyncio.Event(), asyncio.Event()

    async def read(ledger):
        return [value async for value in ledger.stream("history", 2)]

    @actor("Auditor")
    class Auditor:
        async def audit(self):
            begun.set()
            await go.wait()
            return await asyncio.create_task(read(self.context.actor("Ledger", "a")))

    system = host(Ledger, Auditor)
    audit = asyncio.create_task(system.ref("Auditor", "a").invoke("audit"))
    await system.ref("Ledger", "a").invoke("size")
    await begun.wait()
    drain = asyncio.create_task(system.drain(10.0))
    await asyncio.sleep(0.1)
    with pytest.raises(DrainingError):
        await read(system.ref("Ledger", "a"))
    go.set()
    assert await audit == [0, 1]
    assert (await drain).cancelled == 0
