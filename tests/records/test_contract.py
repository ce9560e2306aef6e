"""What every place for records does: memory, a Raft log, and a real PostgreSQL. Two nodes write to each."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitNode
from orbit_lite.durable._journal import Log
from orbit_lite.durable._rules import delivery_id
from orbit_lite.durable._store import Store
from orbit_lite.errors import CommitRefused, TransactionAborted
from orbit_lite.model import AddressableReference, Change, ChangeSet, LaterCall, Life, Outcome, StringKey
from orbit_lite.model.records import NestedTransaction
from orbit_lite.records import ACTORS, Journal, LoneLog, RecordsAdministration, RecordsMachine
from orbit_proto.orbit import lite


def account(key: str) -> AddressableReference:
    return AddressableReference("Account", StringKey(key))


ALICE, BOB = account("alice"), account("bob")
#: So late that no node makes such a call by itself.
DUE = 1 << 45
REMIND = LaterCall("remind", BOB, "ring", "[1]", DUE)


@dataclass
class Place:
    one: Journal
    other: Journal
    log: Log
    store: Store

    async def change(self, actor: AddressableReference, state: bytes | None = b"1", **more: Any) -> Change:
        """Claim an actor, and return its next change."""
        life = await self.one.claim(actor)
        return Change(actor, life.epoch, life.version, life.version + 1, state, **more)

    async def save(self, actor: AddressableReference, state: bytes | None = b"1", **more: Any) -> None:
        await self.one.commit(ChangeSet([await self.change(actor, state, **more)]))

    async def state(self, actor: AddressableReference) -> bytes | None:
        return (await self.other.claim(actor)).state

    async def begin(self, transaction: str) -> int:
        begun = await self.one.begin(transaction)
        assert isinstance(begun, int)
        return begun


@pytest.fixture(params=["memory", "raft", pytest.param("postgres", marks=pytest.mark.slow)])
def kind(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue("connect") if request.param == "postgres" else request.param


@pytest.fixture
async def place(kind: Any, tmp_path: Path) -> AsyncIterator[Place]:
    def on(log: Log, store: Store) -> Place:
        one, other = (Journal(log, store, name=name, clock=lambda: 0) for name in "ab")
        return Place(one, other, log, store)

    if kind == "memory":
        machine = RecordsMachine()
        yield on(LoneLog(machine), machine)
    elif kind == "raft":
        async with OrbitNode(port=0, data_dir=tmp_path) as node:
            assert node._cluster.raft is not None
            yield on(node.consensus, node._cluster.raft.records)
    else:
        (one, store), (other, _) = await kind(), await kind()
        yield Place(one, other, store, store)


async def test_a_commit_needs_the_latest_epoch_and_version(place: Place) -> None:
    first = await place.change(ALICE)
    await place.one.commit(ChangeSet([first]))
    with pytest.raises(CommitRefused, match="has version 1, not 0"):
        await place.one.commit(ChangeSet([first]))
    life = await place.other.claim(ALICE)
    assert life == Life(life.epoch, 1, b"1")
    assert life.epoch > first.epoch
    good = await place.change(BOB)
    late, beside = (place.one.commit(ChangeSet([one])) for one in (replace(first, read=1, version=2), good))
    with pytest.raises(CommitRefused, match="another life"):
        await late
    await beside


async def test_a_deleted_record_stays_deleted_and_its_answers_stay(place: Place) -> None:
    first = await place.change(ALICE, answers={"c1": "7"}, repeated={"c2": "8"})
    await place.one.commit(ChangeSet([first]))
    await place.save(ALICE, None)
    life = await place.other.claim(ALICE)
    assert life == Life(life.epoch, 0, None, {"c2": "8"})
    with pytest.raises(CommitRefused):
        await place.one.commit(ChangeSet([first]))
    assert [await place.other.answer(ALICE, call) for call in ("c1", "c2", "c3")] == ["7", "8", None]
    assert await place.other.answer(BOB, "c1") is None


async def test_an_entry_that_comes_again_or_late_has_no_effect(place: Place) -> None:
    first, second = (bytes(lite.RecordsEntry("c", number, claims=["Account:s:alice"])) for number in (1, 2))
    reply = await place.log.propose(ACTORS, second)
    change = await place.change(ALICE)
    assert await place.log.propose(ACTORS, second) == reply
    assert await place.log.propose(ACTORS, first) == b""
    await place.one.commit(ChangeSet([change]))


async def test_a_claim_keeps_the_state_that_a_commit_of_the_same_entry_has_only_read(place: Place) -> None:
    await place.save(ALICE)
    reading = place.one.commit(ChangeSet([replace(await place.change(ALICE, None), version=1)]))
    assert (await place.one.claim(ALICE)).state == b"1"
    await reading


async def test_a_transaction_changes_nothing_if_an_actor_that_it_has_read_has_changed(place: Place) -> None:
    alice, bob = await place.change(ALICE), await place.change(BOB)
    await place.other.commit(ChangeSet([bob]))
    with pytest.raises(CommitRefused):
        await place.one.commit(ChangeSet([alice, replace(bob, version=0)], "t", "5", await place.begin("t")))
    assert await place.state(ALICE) is None
    assert await place.other.recall("t") is None


async def test_an_abort_refuses_earlier_attempts_and_an_id_commits_once(place: Place) -> None:
    alice, bob = await place.change(ALICE), await place.change(BOB)
    for _ in range(2):
        begun = await place.begin("t")
        assert await place.other.settle("t") == Outcome(is_committed=False)
        with pytest.raises(CommitRefused, match="aborted"):
            await place.one.commit(ChangeSet([alice], "t", "5", begun))
    begun = await place.begin("t")
    await place.one.commit(ChangeSet([alice], "t", "5", begun))
    with pytest.raises(CommitRefused, match="committed before"):
        await place.other.commit(ChangeSet([bob], "t", "6", begun))
    assert await place.other.settle("t") == await place.other.begin("t") == Outcome(is_committed=True, result="5")


async def test_a_nested_id_is_checked_and_remembered_like_the_main_one(place: Place) -> None:
    alice, bob = await place.change(ALICE), await place.change(BOB)
    inner = NestedTransaction("inner", "7", await place.begin("inner"))
    await place.other.settle("inner")
    with pytest.raises(CommitRefused, match="inner: it was aborted") as refusal:
        await place.one.commit(ChangeSet([alice], "t", "5", place.one.index, [inner]))
    assert refusal.value.retryable
    assert await place.other.recall("t") is None
    inner = replace(inner, begun=await place.begin("inner"))
    await place.one.commit(ChangeSet([alice], "t", "5", place.one.index, [inner]))
    with pytest.raises(CommitRefused, match="committed before"):
        await place.other.commit(ChangeSet([bob], "u", "6", place.one.index, [inner]))
    for ask in (place.other.begin, place.other.recall, place.other.settle):
        assert await ask("inner") == Outcome(is_committed=True, result="7")
    assert await place.state(BOB) is None


async def test_a_final_abort_ends_the_retries_but_not_the_id(place: Place) -> None:
    alice, first = await place.change(ALICE), await place.begin("t")
    await place.other.settle("t")
    retry = await place.one.begin("t", first)
    assert isinstance(retry, int)
    assert await place.other.settle("t", is_final=True) == Outcome(is_committed=False)
    with pytest.raises(CommitRefused, match="aborted"):
        await place.one.commit(ChangeSet([alice], "t", "5", retry))
    await place.other.settle("t")
    with pytest.raises(TransactionAborted, match="`outcome` has answered") as ended:
        await place.one.begin("t", first)
    assert not ended.value.retryable
    first = await place.begin("t")
    await place.other.settle("t")
    retry = await place.one.begin("t", first)
    await place.one.commit(ChangeSet([alice], "t", "5", retry))
    committed = Outcome(is_committed=True, result="5")
    assert await place.other.settle("t", is_final=True) == await place.one.begin("t", first) == committed


async def test_a_commit_may_be_larger_than_an_entry_and_keeps_its_place_among_those_of_its_actors(place: Place) -> None:
    changes = [await place.change(account(str(key)), bytes([key]) * 900_000) for key in range(6)]
    other = await place.change(BOB)
    following = replace(changes[0], read=1, version=2, state=b"next")
    sets = [ChangeSet(changes[:3], "t", "5", place.one.index), ChangeSet(changes[3:], "u", "6", place.one.index)]
    await asyncio.gather(*map(place.one.commit, [*sets, ChangeSet([following]), ChangeSet([other])]))
    assert [await place.state(change.actor) for change in changes] == [b"next", *(one.state for one in changes[1:])]
    assert await place.other.recall("u") == Outcome(is_committed=True, result="6")
    with pytest.raises(CommitRefused, match="another life"):
        await place.one.commit(ChangeSet(changes, "v", "7", place.one.index))


async def test_a_result_that_does_not_fit_into_an_entry_commits_but_is_not_kept(place: Place) -> None:
    await place.save(ALICE, later=[REMIND])
    [(_, call)] = await place.store.take_due(DUE, 1, ())
    large = "1" * 2_000_000
    await place.save(BOB, answers={"large": large, "small": "1"}, repeated={delivery_id(call): large})
    assert await place.state(BOB) == b"1"
    assert await place.other.answer(BOB, "small") == "1"
    assert str(await place.other.answer(BOB, "large")).startswith("!\nthe call has taken effect")
    assert not await place.other.recorded(ALICE)


async def test_a_commit_and_an_abort_that_race_agree(place: Place) -> None:
    for name in map(str, range(20)):
        changes = ChangeSet([await place.change(account(name))], name, "5", place.one.index)
        settling = asyncio.create_task(place.other.settle(name))
        for _ in range(int(name) ** 2):
            await asyncio.sleep(0)
        [refusal] = await asyncio.gather(place.one.commit(changes), return_exceptions=True)
        assert (await settling).is_committed == (refusal is None) == (await place.state(account(name)) == b"1")


async def test_of_two_commits_that_race_for_a_version_one_wins(place: Place) -> None:
    for _ in range(20):
        changes = [await place.change(ALICE), await place.change(BOB)]
        commits = place.one.commit(ChangeSet(changes)), place.other.commit(ChangeSet(changes[::-1]))
        assert (await asyncio.gather(*commits, return_exceptions=True)).count(None) == 1


async def test_a_recorded_call_is_replaced_by_name_and_goes_with_its_answer(place: Place) -> None:
    await place.save(ALICE, later=[replace(REMIND, arguments="[0]"), replace(REMIND, name="other")])
    await place.save(ALICE, later=[REMIND], cancelled=["other"])
    assert [recorded.call for recorded in await place.other.recorded(ALICE)] == [REMIND]
    [(_, call)] = await place.store.take_due(DUE, 10, ())
    assert await place.other.answer(BOB, delivery_id(call)) is None
    await place.save(BOB, repeated={delivery_id(call): "1"})
    assert await place.other.answer(BOB, delivery_id(call)) == "null"
    assert not await place.other.recorded(ALICE)


async def test_operators_see_retry_and_cancel_parked_calls(place: Place) -> None:
    operator = RecordsAdministration(place.one, place.store)
    await place.save(ALICE, later=[REMIND, *(replace(REMIND, name=str(n), due=DUE + n) for n in range(1, 40))])
    [(_, call), *_] = await place.store.take_due(DUE, 1, ())
    await place.other.update(lite.RecordedCallUpdate(call.number, DUE, attempts=20, problem="no"))
    assert await operator.parked(10) == [ALICE]
    assert [one.call.name for _, one in await operator.recorded(30)] == ["remind", *map(str, range(1, 30))]
    await operator.retry(ALICE, "remind")
    assert await operator.parked(10) == []
    await operator.cancel(ALICE, "remind")
    assert len(await place.other.recorded(ALICE)) == 39


async def test_keys_and_states_may_be_anything(place: Place) -> None:
    long = "".join(map(chr, random.Random(1).choices(range(0x10000, 0x20000), k=1000)))
    keys = ["", "'; DROP TABLE records; --", "NULL", "a\0b", '{"\\,$schema:a}', long + "1", long + "2"]
    for key in keys:
        await place.save(account(key), key.encode(), answers={key: key}, later=[replace(REMIND, name=key)])
    for key in keys:
        assert await place.state(account(key)) == key.encode()
        assert await place.other.answer(account(key), key) == key
    operator = RecordsAdministration(place.one, place.store)
    assert await operator.find("Account", "", 10) == list(map(account, keys))
    assert await operator.find("Account", long + "2", 10) == [account(long + "2")]
    await place.save(ALICE, large := random.randbytes(1_000_000))
    assert await place.state(ALICE) == large
