"""Operators change, export and import saved data, on every store."""

from __future__ import annotations

import asyncio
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
from orbit_lite.admin import _fences
from orbit_lite.admin._editor import Edit
from orbit_lite.errors import ClusterError, CommitRefused, SerializationError, UniqueViolation
from orbit_lite.rpc.wire.errors import Unimplemented
from orbit_proto.orbit import lite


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


async def test_a_busy_actor_neither_overwrites_a_change_nor_fails_its_callers(start, store):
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


async def test_nothing_changes_while_a_member_runs_an_older_release(start, monkeypatch):
    one, two = await start("raft")

    def unknown(_):
        raise Unimplemented("Method not found")

    monkeypatch.setattr(two._data.editor.fences, "hold", unknown)
    with pytest.raises(ClusterError, match=r"two. runs an older release"):
        await change(one, Edit(ref("ann"), b'{"cents":3}'))
    assert await one.actor(Saver, "ann").add(0) == 0


async def test_a_node_ends_old_activations_by_itself_if_the_changing_node_falls_silent(start, monkeypatch):
    [node] = await start("memory")
    saver, fences = node.actor(Saver, "ann"), node._data.editor.fences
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
