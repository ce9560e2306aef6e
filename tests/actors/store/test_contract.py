"""What every place for records does: memory, a Raft log, and a real PostgreSQL. Two nodes write to each.

Shards and nodes outside consensus reach the records through others, and must get the same answers.
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from orbit_lite import OrbitNode
from orbit_lite.actors.admin.records import RecordsAdministration
from orbit_lite.actors.model.limits import LARGEST_ROW
from orbit_lite.actors.store.journal import Journal, Log
from orbit_lite.actors.store.machine import ACTORS, LoneLog, RecordsMachine
from orbit_lite.actors.store.ports import Store
from orbit_lite.errors import CommitRefused, TransactionAborted, UniqueViolation
from orbit_lite.model import AddressableReference, LaterCall, NodeId, Outcome, StringKey
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import UNCLAIMED, Change, ChangeSet, Life, NestedTransaction, Records, delivery_id
from orbit_lite.model.rows import (
    ActorPage,
    GetActors,
    GetRows,
    IndexKey,
    RowPage,
    SavedActor,
    ScanActors,
    ScanIndex,
    ScanRows,
    Space,
    SpaceChange,
)
from orbit_lite.node.services.fallback import HealthyMembers
from orbit_lite.node.shards.link import Link
from orbit_lite.node.shards.proxy import Proxy
from orbit_lite.node.shards.remote import RemoteDirectory, RemoteRecords
from orbit_proto.orbit import lite
from tests.actors.store.changes import ALICE, BOB, account
from tests.helpers.waiting import settle

pytestmark = pytest.mark.quick


#: So late that no node makes such a call by itself.
DUE = 1 << 45
REMIND = LaterCall("remind", BOB, "ring", "[1]", DUE)


@dataclass
class Place:
    one: Records
    other: Records
    journal: Journal
    log: Log
    store: Store
    #: Moves the records on, by a number from 0 to 2: to the tables, to a reopened file, or to another member.
    disturb: Callable[[int], None] = lambda _: None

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


class Restarting:
    """A log, and a store on disk that can be replaced under its journals."""

    def __init__(self, folder: Path) -> None:
        self.folders = (folder / str(number) for number in count())
        self.folder = next(self.folders)
        self.machine = RecordsMachine(self.folder)

    def __getattr__(self, name: str) -> Any:
        return getattr(LoneLog(self.machine) if name == "propose" else self.machine, name)

    def disturb(self, how: int) -> None:
        old = self.machine
        if how == 0:
            old.flush()
        elif how == 1:
            old.close()
            self.machine = RecordsMachine(self.folder)
        else:
            self.folder = next(self.folders)
            self.machine = RecordsMachine(self.folder)
            self.machine.restore_pieces(*old.snapshot())
            old.close()


class OutsideConsensus(Journal):
    """Lets a member commit and read pages, over gRPC."""

    def __init__(self, member: OrbitNode, name: str) -> None:
        self.members = HealthyMembers(member.pool, lambda: [member.url])
        super().__init__(self, member._wiring.raft.records, name=name, clock=lambda: 0)

    async def propose(self, machine, data, *, version=1, timeout=None):
        return (await self.members.decide(machine, data, version))[0]

    async def read(self, questions, *, is_fresh=False):
        return await self.members.read(questions)


async def shard_of(journal: Journal, ends: AsyncExitStack) -> Records:
    """Return the records of another shard of the journal's node, over a real link."""
    links = Link("shard 1"), Link("shard 0")
    for link, sock in zip(links, socket.socketpair(), strict=True):
        await link.open(sock)
        ends.push_async_callback(link.close)
    directory = SimpleNamespace(lease_ends=0.0, permit=int, known_home=str, refresh=int, resolve_node=str)
    RemoteDirectory(NodeId("a"), links[1])
    Proxy(NodeId("a"), 1, directory, journal, silence=1.0).attach(links[0])
    return RemoteRecords(links[1], reports_commits=True)


_OTHERS = [pytest.param("fallback", marks=pytest.mark.slow), pytest.param("postgres", marks=pytest.mark.server)]


@pytest.fixture(params=["memory", "file", "raft", "shard", *_OTHERS])
def kind(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue("connect") if request.param == "postgres" else request.param


@pytest.fixture
async def place(kind: Any, tmp_path: Path) -> AsyncIterator[Place]:
    def on(log: Log, store: Store) -> Place:
        one, other = (Journal(log, store, name=name, clock=lambda: 0) for name in "ab")
        return Place(one, other, one, log, store)

    if kind == "memory":
        machine = RecordsMachine()
        yield replace(on(LoneLog(machine), machine), disturb=lambda _: machine.flush())
    elif kind == "file":
        file: Any = Restarting(tmp_path)
        yield replace(on(file, file), disturb=file.disturb)
        file.close()
    elif kind == "shard":
        machine = RecordsMachine()
        place = on(LoneLog(machine), machine)
        async with AsyncExitStack() as ends:
            yield replace(place, one=await shard_of(place.one, ends), other=await shard_of(place.other, ends))
    elif kind in ("raft", "fallback"):
        async with OrbitNode(port=0, data_dir=tmp_path) as node:
            assert node._wiring.raft is not None
            place = on(node.consensus, node._wiring.raft.records)
            if kind == "fallback":
                place = replace(place, one=OutsideConsensus(node, "x"), other=OutsideConsensus(node, "y"))
            yield place
    else:
        (one, store), (other, _) = await kind(), await kind()
        yield Place(one, other, one, store, store)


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
    await place.save(
        BOB,
        answers={"large": large, "small": "1"},
        repeated={delivery_id(call.number, call.due_ms, call.attempts): large},
    )
    assert await place.state(BOB) == b"1"
    assert await place.other.answer(BOB, "small") == "1"
    assert str(await place.other.answer(BOB, "large")).startswith("!\nthe call has taken effect")
    assert not await place.other.recorded(ALICE)


@pytest.mark.same_everywhere
async def test_a_commit_and_an_abort_that_race_agree(place: Place) -> None:
    for name in map(str, range(20)):
        changes = ChangeSet([await place.change(account(name))], name, "5", place.one.index)
        settling = asyncio.create_task(place.other.settle(name))
        await settle(int(name) ** 2)
        [refusal] = await asyncio.gather(place.one.commit(changes), return_exceptions=True)
        assert (await settling).is_committed == (refusal is None) == (await place.state(account(name)) == b"1")


@pytest.mark.same_everywhere
async def test_of_two_commits_that_race_for_a_version_one_wins(place: Place) -> None:
    for _ in range(20):
        changes = [await place.change(ALICE), await place.change(BOB)]
        commits = place.one.commit(ChangeSet(changes)), place.other.commit(ChangeSet(changes[::-1]))
        assert (await asyncio.gather(*commits, return_exceptions=True)).count(None) == 1


async def test_a_scheduled_call_is_replaced_by_name_and_goes_with_its_answer(place: Place) -> None:
    await place.save(ALICE, later=[replace(REMIND, arguments="[0]"), replace(REMIND, name="other")])
    await place.save(ALICE, later=[REMIND], cancelled=["other"])
    assert [recorded.call for recorded in await place.other.recorded(ALICE)] == [REMIND]
    [(_, call)] = await place.store.take_due(DUE, 10, ())
    assert await place.other.answer(BOB, delivery_id(call.number, call.due_ms, call.attempts)) is None
    await place.save(BOB, repeated={delivery_id(call.number, call.due_ms, call.attempts): "1"})
    assert await place.other.answer(BOB, delivery_id(call.number, call.due_ms, call.attempts)) == "null"
    assert not await place.other.recorded(ALICE)


async def test_operators_see_retry_and_cancel_parked_calls(place: Place) -> None:
    operator = RecordsAdministration(place.journal, place.store)
    await place.save(ALICE, later=[REMIND, *(replace(REMIND, name=str(n), due=DUE + n) for n in range(1, 40))])
    [(_, call), *_] = await place.store.take_due(DUE, 1, ())
    await place.journal.update(lite.RecordedCallUpdate(call.number, DUE, attempts=20, problem="no"))
    assert await operator.parked(10) == [ALICE]
    assert [one.call.name for _, one in await operator.recorded(30)] == ["remind", *map(str, range(1, 30))]
    await operator.retry(ALICE, "remind")
    assert await operator.parked(10) == []
    await operator.cancel(ALICE, "remind")
    assert len(await place.other.recorded(ALICE)) == 39


async def test_listings_for_operators_leave_nothing_out(place: Place) -> None:
    operator = RecordsAdministration(place.journal, place.store)
    actors = [account(key) for key in ("a", "a\0", *("b" * 1020 + str(n) for n in range(7)), "c")]
    for actor in actors:
        await place.save(actor, later=[replace(REMIND, name=name) for name in "xyz"])
    found = []
    while page := await operator.find("Account", "", 2, found[-1] if found else None):
        found += page
    assert found == actors

    for _, call in await place.store.take_due(DUE, 30, ()):
        await place.journal.update(lite.RecordedCallUpdate(call.number, DUE, attempts=20, problem="no"))
    for _ in range(2):
        place.disturb(0)
    await operator.cancel(actors[0], "x")
    assert await operator.parked(4) == actors[:4]


async def test_keys_and_states_may_be_anything(place: Place) -> None:
    long = "".join(map(chr, random.Random(1).choices(range(0x10000, 0x20000), k=1000)))
    keys = ["", "'; DROP TABLE records; --", "NULL", "a\0b", '{"\\,$schema:a}', long + "1", long + "2"]
    for key in keys:
        await place.save(account(key), key.encode(), answers={key: key}, later=[replace(REMIND, name=key)])
    for key in keys:
        assert await place.state(account(key)) == key.encode()
        assert await place.other.answer(account(key), key) == key
    operator = RecordsAdministration(place.journal, place.store)
    assert await operator.find("Account", "", 10) == list(map(account, keys))
    assert await operator.find("Account", long + "2", 10) == [account(long + "2")]
    await place.save(ALICE, large := random.randbytes(1_000_000))
    assert await place.state(ALICE) == large


# ---------------------------------------------------------------- rows and indexes

_KEYS = st.sampled_from([b"", b"\0", b"a", b"a\0", b"b", b"\xff", b"\xff" * 1024])
_INDEXES = ["city", "slug"]
_SPACE_CHANGES = st.builds(
    SpaceChange,
    st.dictionaries(_KEYS, st.none() | st.binary(max_size=2)),
    st.sampled_from([False, False, False, True]),
    st.just(b"") | st.just(b"") | _KEYS,
    st.none() | st.binary(max_size=1),
)
_FEW_KEYS = st.sampled_from([b"", b"a", b"a\0", None])
_INDEX_KEYS = st.one_of(
    st.just(()),
    st.tuples(st.builds(IndexKey, st.just("city"), _FEW_KEYS)),
    *[st.tuples(*(st.builds(IndexKey, st.just(name), _FEW_KEYS, st.just(name == "slug")) for name in _INDEXES))] * 4,
    st.tuples(
        st.builds(IndexKey, st.just("slug"), _FEW_KEYS),
        st.builds(IndexKey, st.just("slug"), _FEW_KEYS, st.just(False), st.just(True)),
    ),
)
_ACTORS = st.sampled_from(["a", "a\0", "é"])
#: State, spaces, index keys.
_EDITS = st.tuples(
    st.sampled_from([b"1", b"2", b"3", b"4", b"", None]),
    st.dictionaries(st.sampled_from(["list", "map"]), _SPACE_CHANGES),
    _INDEX_KEYS,
)
_STEPS = st.one_of(
    st.tuples(st.just("commit"), st.dictionaries(_ACTORS, _EDITS, min_size=1)),
    st.tuples(st.just("hurry"), _ACTORS, st.lists(_EDITS, min_size=1, max_size=4)),
    st.tuples(st.just("fill"), _ACTORS, st.builds(IndexKey, st.sampled_from(_INDEXES), _FEW_KEYS, st.booleans())),
    st.tuples(st.just("claim"), _ACTORS),
    st.tuples(st.just("disturb"), st.integers(0, 2)),
)
#: Start, end, limit, whether it is reversed.
_RANGES = st.tuples(st.just(b"") | _KEYS, st.none() | _KEYS, st.sampled_from([1, 2, 1000]), st.booleans())
_TYPES = (f"Modelled{number}" for number in count())


@dataclass
class Plain:
    """An actor in the model. spaces: the rows, floor and header of each."""

    epoch: int
    version: int = 0
    state: bytes | None = None
    spaces: dict[str, tuple[dict[bytes, bytes], bytes, bytes]] = field(default_factory=dict)
    keys: Sequence[IndexKey] = ()

    def after(self, change: Change) -> Plain:
        if change.state is None:
            return Plain(0)
        spaces = dict(self.spaces)
        for name, edit in change.spaces.items():
            rows, floor, header = spaces[name] if name in spaces and not edit.is_cleared else ({}, b"", b"")
            floor = max(floor, edit.floor)
            rows = {key: value for key, value in {**rows, **edit.rows}.items() if value is not None and key >= floor}
            spaces[name] = rows, floor, header if edit.header is None else edit.header
        spaces = {name: space for name, space in spaces.items() if any(space)}
        return Plain(self.epoch, change.version, change.state, spaces, change.index_keys)

    def space(self, name: str) -> Space:
        rows, floor, header = self.spaces.get(name, ({}, b"", b""))
        return Space(None if floor else len(rows), floor, header)

    def has(self, index: str, key: bytes | None) -> bool:
        return any(one[:2] == (index, key) for one in self.keys)

    def lacks(self, index: str) -> bool:
        return self.version > 0 and all(one.name != index or one.is_reserved for one in self.keys)


class Model:
    """Takes each step with the store and with plain dicts, for a type of actors of its own."""

    def __init__(self, place: Place) -> None:
        self.place, self.type = place, next(_TYPES)
        self.actors: dict[AddressableReference, Plain] = {}

    async def claim(self, key: str) -> None:
        actor = AddressableReference(self.type, StringKey(key))
        life, plain = await self.place.one.claim(actor), self.actors.setdefault(actor, Plain(0))
        plain.epoch = life.epoch
        assert (life.version, life.state, set(life.index_keys)) == (plain.version, plain.state, set(plain.keys))
        assert life.spaces == {name: plain.space(name) for name in plain.spaces}

    async def active(self, key: str) -> AddressableReference:
        actor = AddressableReference(self.type, StringKey(key))
        if not self.actors.get(actor, Plain(0)).epoch:
            await self.claim(key)
        return actor

    def change(self, actor: AddressableReference, edit: Any, ahead: int = 0) -> Change:
        (state, spaces, keys), read = edit, self.actors[actor].version + ahead
        return Change(actor, self.actors[actor].epoch, read, read + 1, state, spaces=spaces, index_keys=keys)

    async def expect(self, changes: list[Change], commit: Any) -> None:
        before = self.actors
        if any((one.epoch, one.read) != (before[one.actor].epoch, before[one.actor].version) for one in changes):
            with pytest.raises(CommitRefused):
                await commit
            return
        after = before | {one.actor: before[one.actor].after(one) for one in changes}
        gained = [
            (actor, name, key)
            for actor, plain in after.items()
            for name, key, is_unique, is_reserved in plain.keys
            if (is_unique or is_reserved) and key is not None and not before[actor].has(name, key)
        ]
        clashes = {
            (name, actor_to_text(actor), actor_to_text(other))
            for actor, name, key in gained
            for other, plain in after.items()
            if other != actor and plain.has(name, key)
        }
        if clashes:
            with pytest.raises(UniqueViolation) as refusal:
                await commit
            assert (refusal.value.index, refusal.value.actor, refusal.value.holder) in clashes
            assert not refusal.value.retryable
        elif any(plain.lacks(name) for _, name, _ in gained for plain in after.values()):
            with pytest.raises(CommitRefused, match="is not ready"):
                await commit
        else:
            await commit
            self.actors = after

    async def commit(self, edits: dict[str, Any]) -> None:
        changes = [self.change(await self.active(key), edit) for key, edit in edits.items()]
        await self.expect(changes, self.place.one.commit(ChangeSet(changes)))

    async def hurry(self, key: str, edits: list[Any]) -> None:
        """Send changes of one actor without waiting, so that they may be merged."""
        actor = await self.active(key)
        changes = [self.change(actor, edit, ahead) for ahead, edit in enumerate(edits)]
        for change, commit in [(change, self.place.one.commit(ChangeSet([change]))) for change in changes]:
            await self.expect([change], commit)

    async def fill(self, key: str, new: IndexKey) -> None:
        actor = AddressableReference(self.type, StringKey(key))
        plain = self.actors.get(actor, Plain(0))
        if plain.version:
            fill = Change(actor, plain.epoch, plain.version, plain.version, index_keys=[new])
            await self.place.other.commit(ChangeSet([fill]))
            plain.keys = [*(one for one in plain.keys if one.name != new.name or one.is_reserved), new]

    async def disturb(self, how: int) -> None:
        self.place.disturb(how)

    async def check_rows(self, start: bytes, end: bytes | None, limit: int, is_reversed: bool) -> None:
        questions: list[Any] = []
        expected = []
        for actor, plain in self.actors.items():
            for name in ("list", "map") if plain.epoch else ():
                rows, size = plain.spaces.get(name, [{}])[0], plain.space(name).count
                found = [row for row in sorted(rows.items(), reverse=is_reversed) if _within(row[0], start, end)]
                keys = [b"b", start, b"a"]
                questions.append(ScanRows(actor, plain.epoch, name, start, end, limit, is_reversed))
                expected.append(RowPage(plain.version, size, found[:limit], len(found) > limit))
                questions.append(GetRows(actor, plain.epoch, name, keys))
                expected.append(RowPage(plain.version, size, [(key, rows.get(key)) for key in keys]))
        pages: Any = await self.place.one.read(questions)
        assert [replace(page, rows=list(page.rows)) for page in pages] == expected

    async def check_actors(self, start: bytes, end: bytes | None, limit: int, is_reversed: bool) -> None:
        saved = [
            SavedActor(actor, b"", plain.epoch, plain.version, plain.state or b"", sorted(plain.keys, key=repr))
            for actor, plain in sorted(self.actors.items(), key=lambda item: actor_to_text(item[0]))
            if plain.version
        ]
        order = -1 if is_reversed else 1
        options: Any = {"limit": limit, "is_reversed": is_reversed, "with_keys": True}
        assert await self.all(GetActors([one.actor for one in saved])) == saved
        assert await self.all(ScanActors(self.type, **options)) == saved[::order]
        for name in _INDEXES:
            lacking = [one for one in saved if self.actors[one.actor].lacks(name)]
            assert await self.all(ScanActors(self.type, [name], **options)) == lacking[::order]
            entries = [
                replace(one, key=key)
                for one in saved
                for index, key, _, is_reserved in one.index_keys
                if index == name and key is not None and not is_reserved and _within(key, start, end)
            ]
            entries.sort(key=lambda one: one.key)
            assert await self.all(ScanIndex(self.type, name, start, end, **options)) == entries[::order]

    async def all(self, question: Any) -> list[SavedActor]:
        found = []
        while True:
            [page] = await self.place.other.read([question], is_fresh=True)
            assert isinstance(page, ActorPage)
            found += [replace(one, index_keys=sorted(one.index_keys, key=repr)) for one in page.actors]
            if not page.has_more:
                return found
            last = page.actors[-1]
            assert len(page.actors) == question.limit
            question = replace(question, after=(last.key, last.actor) if type(question) is ScanIndex else last.actor)


def _within(key: bytes, start: bytes, end: bytes | None) -> bool:
    return start <= key and (end is None or key < end)


@pytest.mark.slow
@settings(suppress_health_check=list(HealthCheck), max_examples=max(1, settings().max_examples // 4))
@given(st.lists(st.tuples(_STEPS, _RANGES), min_size=6, max_size=20))
async def test_rows_and_indexes_are_those_of_a_plain_model(place: Place, steps: list[Any]) -> None:
    model = Model(place)
    for (step, *arguments), bounds in steps:
        await getattr(model, step)(*arguments)
        await model.check_rows(*bounds)
        await model.check_actors(*bounds)


async def test_rows_are_read_only_by_the_latest_activation(place: Place) -> None:
    change = await place.change(ALICE, spaces={"map": SpaceChange({b"k": b"v"})})
    await place.one.commit(ChangeSet([change]))
    await place.other.claim(ALICE)
    for question in (GetRows(ALICE, change.epoch, "map", [b"k"]), ScanRows(ALICE, change.epoch, "map")):
        with pytest.raises(CommitRefused):
            await place.one.read([question])


async def test_a_fill_is_refused_once_its_record_has_changed_or_was_made_anew(place: Place) -> None:
    first = await place.change(ALICE)
    await place.one.commit(ChangeSet([first]))
    fill = ChangeSet([Change(ALICE, first.epoch, 1, 1, index_keys=[IndexKey("city", b"old")])])
    await place.one.commit(ChangeSet([Change(ALICE, first.epoch, 1, 2, None)]))
    await place.save(ALICE, b"new")
    with pytest.raises(CommitRefused):
        await place.other.commit(fill)
    [page] = await place.other.read([ScanIndex("Account", "city")], is_fresh=True)
    assert isinstance(page, ActorPage)
    assert not page.actors


async def test_of_actors_that_race_for_a_unique_key_one_wins_and_other_commits_go_on(place: Place) -> None:
    keys = [[IndexKey("slug", b"x" if number % 3 else bytes([number]), is_unique=True)] for number in range(12)]
    changes = [await place.change(account(str(number)), index_keys=keys[number]) for number in range(12)]
    commits = [(place.one, place.other)[at % 2].commit(ChangeSet([one])) for at, one in enumerate(changes)]
    results = await asyncio.gather(*commits, return_exceptions=True)
    assert results[::3] == [None] * 4
    assert [type(result) for result in results].count(UniqueViolation) == 7
    assert results.count(None) == 5


async def test_rows_may_be_larger_than_an_entry_and_come_back_in_bounded_pages(place: Place) -> None:
    large = {bytes([number]): bytes([number]) * LARGEST_ROW for number in range(3)}
    many = {number.to_bytes(2): b"" for number in range(1_500)}
    change = await place.change(ALICE, spaces={"large": SpaceChange(large), "many": SpaceChange(many)})
    await place.one.commit(ChangeSet([change]))
    place.disturb(1)
    for name, rows in (("large", large), ("many", many)):
        for first in (ScanRows(ALICE, change.epoch, name, limit=10_000), GetRows(ALICE, change.epoch, name, [*rows])):
            page: Any = (await place.one.read([first]))[0]
            assert (page.count, page.has_more) == (len(rows), True)
            assert 0 < len(page.rows) < len(rows)
            assert list(page.rows) == list(rows.items())[: len(page.rows)]


@pytest.mark.parametrize(
    "more",
    [
        {"spaces": {"map": SpaceChange({b"k" * 1025: b""})}},
        {"spaces": {"map": SpaceChange({b"k": bytes(LARGEST_ROW + 1)})}},
        {"spaces": {"map": SpaceChange(header=bytes(1025))}},
        {"index_keys": [IndexKey("city", bytes(1025))]},
        {"index_keys": [IndexKey("", b"")]},
    ],
)
async def test_a_change_past_a_limit_is_refused_alone(place: Place, more: dict[str, Any]) -> None:
    first = await place.change(ALICE, spaces={"map": SpaceChange({b"k": b"v"})})
    right = place.one.commit(ChangeSet([first]))
    with pytest.raises(CommitRefused, match=r"limit of|needs 1 to") as refusal:
        await place.one.commit(ChangeSet([Change(ALICE, first.epoch, 1, 2, b"2", **more)]))
    assert not refusal.value.retryable
    await right
    assert await place.state(ALICE) == b"1"


# ---------------------------------------------------------------- without a claim


def creation(**more: Any) -> Change:
    return Change(ALICE, UNCLAIMED, 0, 1, b"new", spaces={"s": SpaceChange({b"k": b"v"}, header=b"1")}, **more)


async def test_a_creation_saves_an_actor_as_a_claim_and_a_commit_would(place: Place) -> None:
    epoch = await place.one.create(creation(answers={"call": "1"}, later=[REMIND]))
    [page] = await place.other.read([GetRows(ALICE, epoch, "s", [b"k"])])
    assert list(map(tuple, page.rows)) == [(b"k", b"v")]
    assert await place.other.answer(ALICE, "call") == "1"
    assert [one.call for one in await place.other.recorded(ALICE)] == [REMIND]
    peeked = await place.other.peek(ALICE)
    claimed = await place.other.claim(ALICE)
    assert (peeked.epoch, peeked.state) == (epoch, b"new")
    assert claimed.epoch > epoch
    assert replace(claimed, epoch=epoch) == peeked


async def test_a_creation_ends_no_life(place: Place) -> None:
    change = await place.change(ALICE)
    with pytest.raises(CommitRefused, match="is not new"):
        await place.other.create(creation())
    await place.one.commit(ChangeSet([change]))
    with pytest.raises(CommitRefused, match="is not new"):
        await place.other.create(creation())
    assert await place.state(ALICE) == b"1"


async def test_a_creation_does_not_repeat_a_call_that_a_deleted_actor_has_answered(place: Place) -> None:
    first = await place.one.create(creation(answers={"call": "1"}))
    await place.save(ALICE, None)
    with pytest.raises(CommitRefused, match="is not new"):
        await place.other.create(creation(answers={"call": "2"}))
    assert await place.one.answer(ALICE, "call") == "1"
    second = await place.other.create(creation(answers={"another": "2"}))
    place.disturb(0)  # that deletes the first life's rows
    [page] = await place.one.read([GetRows(ALICE, second, "s", [b"k"])])
    assert second > first
    assert list(map(tuple, page.rows)) == [(b"k", b"v")]
