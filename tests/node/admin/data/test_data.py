"""Operators change, export and import saved data, on every store."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import (
    ActorContext,
    AddressableReference,
    DurableDict,
    DurableList,
    OrbitNode,
    Unique,
    actor,
    read_only,
    workflow,
)
from orbit_lite.actors.admin import exporting as _export
from orbit_lite.actors.admin import importing as _import
from orbit_lite.actors.admin.editor import Edit, Session
from orbit_lite.actors.store import dump as _dump
from orbit_lite.cli.asking import remote
from orbit_lite.cli.data.transfer import import_file
from orbit_lite.errors import ClusterError, CommitRefused, OrbitError, ParseError, SerializationError, UniqueViolation
from orbit_lite.node.admin.data import fences as _fences
from orbit_proto.orbit import lite
from tests.helpers.waiting import until_status


@dataclass
class Profile:
    cents: int = 0
    mail: Annotated[str | None, Unique] = None


@actor("Saver")
class Saver:
    state: Profile
    context: ActorContext
    history: DurableList[str]
    notes: DurableDict[str, int]

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def fill(self, mail: str, rows: int) -> None:
        self.state.mail = mail
        for number in range(rows):
            self.history.append(f"é {number}")
            self.notes[f"note {number}"] = number
        self.context.later("add", 1, after="1h", name="interest")

    @read_only
    async def look(self) -> list:
        return [self.state.cents, self.state.mail, await self.history.slice(0, 3), await self.notes.length()]

    async def hang(self) -> AsyncIterator[int]:
        yield 0
        self.state.cents = -1
        await asyncio.Event().wait()

    @workflow
    async def approve(self) -> str:
        return await self.context.wait("approved")

    async def signal(self, text: str) -> None:
        self.context.signal("approved", text)


def ref(key):
    return AddressableReference.of("Saver", key)


@pytest.fixture
async def start(tmp_path):
    """Start a new cluster of a kind, and return its nodes."""
    async with AsyncExitStack() as stack:
        folders = (tmp_path / f"node-{number}" for number in range(100))

        async def one(**options):
            return await stack.enter_async_context(OrbitNode(port=0, actors=[Saver], **options))

        async def cluster(kind, **options):
            if kind == "memory":
                return [await one()]
            if kind == "shards":
                return [await one(data_dir=next(folders), shards=2, shard_carrier="thread")]
            first = await one(new_cluster=True, node_id="one", data_dir=next(folders), **options)
            if kind == "alone":
                return [first]
            second = await one(join=[first.url], node_id="two", data_dir=next(folders), **options)
            await second.wait_for_members(2)
            return [first, second]

        yield cluster


@pytest.fixture(params=["memory", "raft", "shards", pytest.param("postgres", marks=pytest.mark.slow)])
def store(request):
    """The arguments of `start` for each store."""
    if request.param == "postgres":
        return {"kind": "raft", "state": request.getfixturevalue("database_url")}
    return {"kind": request.param}


async def change(node, *edits):
    async with node._data.editor.session("ann", "a repair") as session:
        return await session.commit(edits)


async def audit(node):
    return (await lite.DataStub(node.pool.channel(node.url)).list_audit(lite.ListAuditRequest(10))).records


async def test_active_actors_serve_and_build_on_what_an_operator_has_set(start, store):
    nodes = await start(**store)
    keys = [f"k{number}" for number in range(8)]
    for at, key in enumerate(keys):
        await nodes[at % len(nodes)].actor(Saver, key).fill(f"{key}@old", 1)
    await change(nodes[-1], *(Edit(ref(key), b'{"cents":7,"mail":"%s@new"}' % key.encode()) for key in keys))
    for key in keys:
        assert await nodes[0].actor(Saver, key).look() == [7, f"{key}@new", ["é 0"], 1]
        assert await nodes[0].actor(Saver, key).add(1) == 8
    assert await nodes[0].find(Saver, mail="k3@new").count() == 1
    assert await nodes[0].find(Saver, mail="k3@old").count() == 0
    [record] = await audit(nodes[0])
    assert (record.operator, record.action, record.count, record.is_complete) == ("ann", "a repair", 8, True)
    assert record.actors == [f"Saver:{key}" for key in keys]


async def test_a_busy_actor_neither_overwrites_a_change_nor_fails_its_callers(start, store, monkeypatch):
    monkeypatch.setattr(_fences, "_GRACE", 30)  # however busy the machine is
    monkeypatch.setattr(_fences, "_PATIENCE", 30)
    nodes = await start(**store)
    saver, seen, is_done = nodes[0].actor(Saver, "busy"), [], False

    async def call():
        while not is_done:
            seen.append(await saver.add(1))
            await saver.look()

    await saver.add(1)
    async with asyncio.TaskGroup() as tasks:
        for _ in range(4):
            tasks.create_task(call())
        for million in range(1, 4):
            await change(nodes[-1], Edit(ref("busy"), b'{"cents":%d}' % (million * 10**6)))
            assert (await saver.look())[0] // 10**6 == million
        is_done = True
    assert len(set(seen)) == len(seen)


async def test_a_refused_change_leaves_nothing(start):
    [node] = await start("memory")
    await node.actor(Saver, "ann").fill("ann@x", 1)
    fine = Edit(ref("new"), b"{}")
    with pytest.raises(UniqueViolation):
        await change(node, fine, Edit(ref("bob"), b'{"mail":"ann@x"}'))
    with pytest.raises(SerializationError, match="cents"):
        await change(node, fine, Edit(ref("ann"), b'{"cents":"many"}'))
    with pytest.raises(CommitRefused, match="has version 1 by now"):
        await change(node, fine, Edit(ref("ann"), b"{}", read=7))
    assert await node._wiring.kept.record(ref("new")) is None
    assert await audit(node) == []
    assert await node.actor(Saver, "ann").look() == [0, "ann@x", ["é 0"], 1]


async def test_a_whole_edit_drops_rows_and_scheduled_calls(start, store):
    [node, *_] = await start(**store)
    for key in ("ann", "bob"):
        await node.actor(Saver, key).fill(f"{key}@x", 2)
    await change(node, Edit(ref("ann"), b'{"cents":3}', is_whole=True), Edit(ref("bob"), None, is_whole=True))
    for key, cents in (("ann", 3), ("bob", 0)):
        assert await node.actor(Saver, key).look() == [cents, None, [], 0]
        assert await node._wiring.records.recorded(ref(key)) == []


async def test_a_node_ends_old_activations_by_itself_if_the_changing_node_falls_silent(start, monkeypatch):
    [node] = await start("memory")
    saver, fences = node.actor(Saver, "ann"), node._data.fences
    await saver.add(1)
    await node._data.editor._try([Edit(ref("ann"), b'{"cents":3}')], [])
    monkeypatch.setattr(_fences, "LONGEST_HOLD", 0)
    await fences.hold(lite.HoldRequest("lost", ["Saver:s:ann"]))
    assert (await saver.look())[0] == 3


async def test_a_call_that_does_not_end_is_cut_off_and_saves_nothing(start, monkeypatch):
    [node] = await start("memory")
    saver = node.actor(Saver, "ann")
    monkeypatch.setattr(_fences, "_GRACE", 0)
    async with aclosing(saver.hang()) as hanging:
        await anext(hanging)
        await change(node, Edit(ref("ann"), b'{"cents":3}'))
        with pytest.raises(CommitRefused, match="an operator changes"):
            await anext(hanging)
    assert (await saver.look())[0] == 3


# ---------------------------------------------------------------- export and import


def chunks(node, types=(), actors=()):
    return lite.DataStub(node.pool.channel(node.url)).export(lite.ExportRequest(list(types), list(actors)))


async def exported(node, **chosen):
    """Return the lines of an export."""
    return b"".join([chunk.data async for chunk in chunks(node, **chosen)]).splitlines(keepends=True)


@pytest.fixture
def imported(tmp_path):
    async def run(node, *lines, **options):
        file = tmp_path / "actors.jsonl"
        file.write_bytes(b"".join(one if isinstance(one, bytes) else json.dumps(one).encode() + b"\n" for one in lines))
        return await import_file(file, remote(node.url, 10), is_quiet=True, source="FILE", **options)

    return run


def line(key, **state):
    return {"type": "Saver", "key": key, "state": state}


@pytest.mark.parametrize("part_bytes", [1 << 20, 400])
async def test_an_export_brings_back_states_rows_calls_and_runs(start, store, imported, monkeypatch, part_bytes):
    monkeypatch.setattr(_dump, "_PART_BYTES", part_bytes)
    nodes = await start(**store)
    ann = nodes[0].actor(Saver, "ann")
    await ann.fill("ann@x", 5)
    await nodes[0].actor(Saver, "é" * 1000).fill("long@x", 1)
    run = await nodes[0].launch(ann.approve, id="r1")
    await until_status(run, "waiting")
    lines = await exported(nodes[-1])
    assert (len(lines) > 4) == (part_bytes == 400)

    await ann.fill("changed@x", 2)
    await ann.add(5)
    with pytest.raises(ClusterError, match=r"2 of the 2 actors in FILE have saved data.*--replace"):
        await imported(nodes[-1], *lines)
    assert (await imported(nodes[-1], *lines, replace=True)).imported == 2
    [empty] = await start("memory")
    await imported(empty, *lines)
    for node in (nodes[0], empty):
        assert await node.actor(Saver, "ann").look() == [0, "ann@x", ["é 0", "é 1", "é 2"], 5]
        assert await node.find(Saver, mail="ann@x").count() == 1
        assert "interest" in [one.call.name for one in await node._wiring.records.recorded(ref("ann"))]
        await node.actor(Saver, "ann").signal("yes")
        assert await node.get_run(node.actor(Saver, "ann").approve, "r1").result() == "yes"


async def test_an_export_is_of_one_moment_and_of_the_chosen_actors(start, store, imported, monkeypatch):
    monkeypatch.setattr(_export, "_CHUNK", 1000)
    count = 1200 if "state" in store else 20  # PostgreSQL is read in pages
    [node, *_] = await start(**store)
    call = {"name": "n", "target": {"type": "Saver", "key": "a"}, "method": "add", "arguments": [1], "due_ms": 1 << 45}
    others = [{"type": "Save", "key": 1, "state": None, "calls": [call]}, {"type": "Savers", "key": None, "state": {}}]
    await imported(node, *(line(f"k{number:04}", cents=1) for number in range(count)), *others, force=True)
    last = f"k{count - 1:04}"
    walk = _export.exported_parts(node._wiring.records, node._wiring.storage.store, ["Saver"])
    async with aclosing(walk):
        first = await anext(walk)
        assert len(first) < count
        await node.actor(Saver, last).add(1)
        assert b'"cents":2' in (await exported(node, actors=[f"Saver:s:{last}"]))[1]
        parts = first + [part async for batch in walk for part in batch]
    assert [part.state for part in parts] == [b'{"cents":1}'] * count
    lines = await exported(node, types=["Save"], actors=["Saver:s:absent"])
    assert [*map(json.loads, lines[1:-1])] == [others[0], {"type": "Saver", "key": "absent", "state": None}]
    assert (await imported(node, *lines, dry_run=True, force=True)).existing == 1  # it has only a scheduled call
    assert (await imported(node, *await exported(node, types=["Savers"]), dry_run=True)).existing == 1  # no slip


@pytest.mark.slow
async def test_transactions_go_on_through_imports_and_no_export_has_half_of_one(start, imported):
    one, two = await start("raft")
    lines, moved, is_done = [line(key, cents=100) for key in "abcd"], asyncio.Event(), False

    async def move(source, target):
        await one.actor(Saver, source).add(-1)
        await one.actor(Saver, target).add(1)

    async def keep_moving(source, target):
        while not is_done:
            await one.transact(move, source, target)
            moved.set()

    await imported(two, *lines)
    async with asyncio.TaskGroup() as tasks:
        for pair in ("ab", "ac", "bd"):
            tasks.create_task(keep_moving(*pair))
        for _ in range(2):
            moved.clear()
            await moved.wait()
            assert sum(json.loads(text)["state"]["cents"] for text in (await exported(two))[1:-1]) == 400
            await imported(two, *lines, replace=True)
        is_done = True
    assert sum([await one.actor(Saver, key).add(0) for key in "abcd"]) == 400


START, END = {"orbit_lite_export": 1}, {"end_of_export": True}
LIST = {"history": {"header": ["list", 0, 2], "rows": [{"position": 0, "value": "a"}]}}
NOTES = {"notes": {"header": ["dict", "str", "20"], "rows": [{"key": "a", "value": "no number"}]}}


def with_row(space, text):
    rows = [{"key_hex": "72", "data_text": text}]
    return {**line("c"), "collections": {f"workflow {space}": {"header_text": "1", "rows": rows}}}


async def test_a_bad_line_is_named_and_nothing_is_imported(start, imported, monkeypatch):
    monkeypatch.setattr(_import, "_BATCH", 1)
    [node] = await start("memory")
    await node.actor(Saver, "ann").fill("ann@x", 0)
    before = (await exported(node))[1:]
    for lines, problem in [
        ([b'{"type": "Saver",\n'], "3: is not one whole JSON value"),
        ([b"[]\n"], "3: is no JSON object"),
        ([b'{"type": "\xff"}\n'], "3: is not UTF-8"),
        ([b'{"type": "Saver", "key": "c", "state": {"cents": 5, "cents": 0}}\n'], "3: .*'cents' appears twice"),
        ([{"type": "Saver", "key": "c"}], '3: "state" is missing'),
        ([{**line("c"), "call": []}], '3: an actor has no field "call".*calls'),
        ([line(1.5)], '3: "key" must be'),
        ([line("c", cents="many")], "3: Saver:c: .*cents"),
        ([line("a")], "3: Saver:a is in line 1, too"),
        ([line("c", mail="b@x")], "3: mail is unique, and the actor in line 2 has the same"),
        ([line("c", mail="ann@x")], "3: mail is unique, and Saver:ann has the same"),
        ([{**line("c"), "collections": LIST}], "3: list 'history' lacks position 1"),
        ([{**line("c"), "collections": NOTES}], "3: Saver:c: self.notes.'a'."),
        ([with_row("runs", '[1,{"id":r}]\n[]\n')], "3: collection 'workflow runs' has a damaged row"),
        ([with_row("runs", '[1,{"id":"r","method":"m","uid":"x"}]\n[]\n')], "3: .* has a damaged row"),
        ([with_row("steps", '[1,{"kind":"step","nam":"a","count":1}]\n')], "3: .* has a damaged row"),
        ([with_row("signals", '[1,{"name":"go"}]')], "3: .* has a damaged row"),
        ([{**line("c"), "more": True}], "3: part 2 of Saver:c is missing"),
        ([{**line("c"), "type": "$audit"}], "3: nodes keep actors of this type"),
        ([START, line("c")], "4: the export is cut off"),
        ([START, b'{"type": "Sav'], "4: the export is cut off"),
        ([START, START, END], "4: begins an export, but the one from line 3 is cut off"),
        ([END], "3: ends an export whose beginning is missing"),
        ([{"orbit_lite_export": 2}], "3: begins an export of format 2"),
    ]:
        with pytest.raises(ParseError, match=f"FILE, line {problem}.*Nothing was imported"):
            await imported(node, line("a"), line("b", mail="b@x"), *lines)
    with pytest.raises(ParseError, match="is empty"):
        await imported(node)
    assert (await exported(node))[1:] == before
    assert await audit(node) == []


async def test_actors_of_a_file_can_swap_unique_values_across_commits(start, imported, monkeypatch):
    monkeypatch.setattr(_import, "_BATCH", 1)
    [node] = await start("memory")
    await imported(node, line("a", mail="1"), line("b", mail="2"))
    await imported(node, line("a", mail="2"), line("b", mail="1"), replace=True)
    assert [(await node.actor(Saver, key).look())[1] for key in "ab"] == ["2", "1"]
    with pytest.raises(UniqueViolation):
        await node.actor(Saver, "c").fill("1", 0)


@pytest.mark.parametrize("is_whole", [False, True])
async def test_a_caller_that_leaves_imports_all_or_nothing(start, monkeypatch, is_whole):
    monkeypatch.setattr(_import, "_BATCH", 1)
    [node] = await start("memory")
    has_left, has_begun, commit = asyncio.Event(), asyncio.Event(), _import.Import.commit

    async def commit_later(self, operator):
        has_begun.set()
        await has_left.wait()
        await commit(self, operator)

    async def requests():
        yield lite.ImportRequest()
        yield lite.ImportRequest(b"".join(json.dumps(line(key)).encode() + b"\n" for key in "abc"), is_last=is_whole)
        await has_left.wait()

    monkeypatch.setattr(_import.Import, "commit", commit_later)
    async with aclosing(lite.DataStub(node.pool.channel(node.url)).import_(requests())) as answers:
        assert (await anext(answers)).actors == 3
        if is_whole:
            await has_begun.wait()
    has_left.set()
    await asyncio.gather(*node._data._imports.running)
    assert await node.find(Saver).count() == 3 * is_whole


async def test_a_large_actor_is_not_served_in_half(start, imported, monkeypatch):
    [node] = await start("memory")
    lines = [{**line("ann", cents=1), "more": True}, {"type": "Saver", "key": "ann", "part": 2}]
    commit = Session.commit

    async def only_first(self, edits, *, counts=True):
        if not counts:
            raise ClusterError("no majority")
        return await commit(self, edits)

    with monkeypatch.context() as patch:
        patch.setattr(Session, "commit", only_first)
        with pytest.raises(ClusterError, match="stopped after 0 of 1 actors; import the file again with --replace"):
            await imported(node, *lines)
    with pytest.raises(OrbitError, match="import or rename of the actor has not finished"):
        await node.actor(Saver, "ann").look()
    assert not (await audit(node))[0].is_complete
    await imported(node, *lines, replace=True)
    assert (await node.actor(Saver, "ann").look())[0] == 1
