"""A call with an idempotency key takes effect once, whoever repeats it."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from decimal import Decimal

import pytest

from orbit_lite import (
    ActorContext,
    Executed,
    IdempotencyKeyReused,
    InvocationFailed,
    OrbitClient,
    OrbitNode,
    ParseError,
    actor,
    read_only,
)
from orbit_lite.actors.idempotency import keyed_id, reservation_id
from orbit_lite.model.records import ANSWERS_KEPT, is_scheduled
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.same_everywhere, pytest.mark.quick]


class TooPoor(Exception):
    pass


@dataclass
class Money:
    balance: Decimal = Decimal(0)


@actor("Purse", errors=[TooPoor])
class Purse:
    state: Money
    context: ActorContext

    async def credit(self, amount: Decimal) -> Decimal:
        await asyncio.sleep(0)
        self.state.balance += amount
        return self.state.balance

    async def debit(self, amount: Decimal) -> Decimal:
        if amount > self.state.balance:
            raise TooPoor(self.state.balance)
        return await self.credit(-amount)

    async def give(self, other: str, seconds: float) -> None:
        await self.context.actor(Purse, other).credit(Decimal(1))
        await asyncio.sleep(seconds)

    async def count(self, things: dict[str, int]) -> Decimal:
        return self.state.balance + len(things)

    async def close(self) -> str:
        del self.state
        return "closed"

    @read_only
    async def balance(self) -> Decimal:
        return self.state.balance

    async def history(self) -> AsyncIterator[int]:
        yield 1


@actor("Bell")
class Bell:
    async def ring(self) -> None:
        raise AssertionError("it has run")


@pytest.fixture
def node():
    return MemoryNode(actors=[Purse, Bell])


def purse(access, key=None, name="ann"):
    return access.actor(Purse, name, idempotency_key=key)


@pytest.mark.parametrize(
    "store", ["raft", *(pytest.param(one, marks=pytest.mark.slow) for one in ("raft shards", "postgres shards"))]
)
async def test_concurrent_calls_of_a_node_and_of_clients_take_effect_once(store, request, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(request.path.parent)
    options = {"shards": 2, "shard_carrier": "thread"} if "shards" in store else {}
    options |= {"data_dir": tmp_path} if "raft" in store else {"state": request.getfixturevalue("database_url")}
    async with (
        OrbitNode(port=0, actors=[Purse, Bell], **options) as node,
        OrbitClient(node.url) as one,
        OrbitClient(node.url) as other,
    ):
        for name in "abcd":
            calls = [purse(access, "k", name).credit(Decimal(5)) for access in (node, one, other) * 4]
            assert await asyncio.gather(*calls) == [5] * 12
            assert await one.actor("Purse", name).invoke("credit", "5", idempotency_key="k") == "5"
            with pytest.raises(IdempotencyKeyReused):
                await purse(one, "k", name).credit(Decimal(6))
            assert await purse(one, "next", name).credit(Decimal(5)) == 10
        with pytest.raises(InvocationFailed, match="needs an actor with a `state`"):
            await one.actor(Bell, idempotency_key="k").ring()
        with pytest.raises(InvocationFailed, match="give the key to the transaction"):
            await one.transact(purse(one, "k2").credit, Decimal(1))


@virtual_time
async def test_the_first_failure_stays_the_answer_and_leaves_no_actor_behind(node):
    with pytest.raises(TooPoor):
        await purse(node, "k").debit(Decimal(5))
    assert await node.find(Purse).scan() == []
    await purse(node).credit(Decimal(9))
    await node.restart()
    with pytest.raises(TooPoor) as failure:
        await purse(node, "k").debit(Decimal(5))
    assert (failure.value.args, await purse(node).balance()) == ((0,), 9)
    with pytest.raises(IdempotencyKeyReused):
        await purse(node, "k").debit(Decimal(1))


@virtual_time
async def test_a_call_that_changes_nothing_keeps_its_result_whatever_the_order_of_a_dict(node):
    assert await purse(node, 7).count({"a": 1, "b": 2}) == 2
    assert await node.find(Purse).scan() == []
    await purse(node).credit(Decimal(9))
    assert await purse(node, "7").count({"b": 2, "a": 1}) == 2


@virtual_time
async def test_another_call_with_the_key_is_refused_but_a_reader_or_another_actor_is_not(node):
    ann = purse(node, "k")
    assert await ann.balance() == 0
    await ann.credit(Decimal(5))
    for call in (ann.credit(Decimal(6)), ann.debit(Decimal(5))):
        with pytest.raises(IdempotencyKeyReused) as refusal:
            await call
        assert refusal.value.executed is Executed.NO
    assert (await ann.balance(), await ann.credit(Decimal(5))) == (5, 5)
    assert await purse(node, "k", "bob").credit(Decimal(6)) == 6


@virtual_time
async def test_a_key_outlives_the_state_and_expires_later(node):
    await purse(node, "k").credit(Decimal(5))
    await purse(node).close()
    await asyncio.sleep(ANSWERS_KEPT - 1)
    await purse(node, name="bob").credit(Decimal(1))
    assert (await purse(node, "k").credit(Decimal(5)), await purse(node).balance()) == (5, 0)
    for _ in range(4):
        await asyncio.sleep(ANSWERS_KEPT / 2)
        await purse(node, name="bob").credit(Decimal(1))
    assert await purse(node, "k").credit(Decimal(6)) == 6


@virtual_time
async def test_a_method_that_was_cut_off_runs_again_but_its_calls_do_not(node):
    with pytest.raises(TimeoutError):
        await node.actor(Purse, "ann", timeout=1, idempotency_key="k").give("bob", 2)
    await purse(node, "k").give("bob", 2)
    assert await purse(node, name="bob").balance() == 1


@virtual_time
async def test_what_cannot_have_a_key_is_refused_and_does_not_use_it_up(node):
    with pytest.raises(InvocationFailed, match="needs an actor with a `state`"):
        await node.actor(Bell, idempotency_key="k").ring()
    with pytest.raises(InvocationFailed, match="give the key to the transaction"):
        await node.transact(purse(node, "k").credit, Decimal(1))
    with pytest.raises(InvocationFailed):
        await node.actor("Purse", "ann").invoke("credit", [], idempotency_key="k")
    with pytest.raises(TypeError, match="stream"):
        purse(node, "k").history()
    with pytest.raises(TypeError, match="give the key to the call"):
        node.actor("Purse", "ann", idempotency_key="k")
    for key in ("", b"k", 1.5, "\ud800", "k" * 20_000):
        with pytest.raises(ParseError, match="idempotency key"):
            purse(node, key)
    assert await purse(node, "k").credit(Decimal(2)) == 2


@pytest.mark.parametrize("seed", range(6))
def test_a_key_holds_when_a_node_dies_during_the_calls(seed):
    cluster = MemoryCluster(actors=[Purse], seed=seed)

    async def scene():
        await purse(cluster).balance()
        calls = asyncio.gather(*(purse(cluster, key).credit(Decimal(1)) for key in "abab"))
        await asyncio.sleep(seed * 0.002)
        cluster.kill(f"n{seed % 3 + 1}")
        first = await calls
        assert first[:2] == first[2:] == [await purse(cluster, key).credit(Decimal(1)) for key in "ab"]
        assert await purse(cluster).balance() == 2

    cluster.play(scene())


@pytest.mark.parametrize("key", ["@1/2/3", "=", "~a/0", "a:b.1f-1", "é\0"])
def test_no_key_looks_like_an_id_of_the_library(key):
    call_id = keyed_id(key, "credit", "[]")
    assert not is_scheduled(call_id)
    assert (
        reservation_id(call_id)
        == reservation_id(keyed_id(key, "debit", "[1]"))
        != reservation_id(keyed_id(f"{key}x", "credit", "[]"))
    )
    assert reservation_id(f"{call_id}.1f-1") is None  # a call that its method makes
