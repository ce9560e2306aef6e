"""A node that has left consensus costs its callers no call, and stops promptly."""

from __future__ import annotations

import asyncio
import os
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest

from orbit_lite import ActorContext, DurableDict, Indexed, OrbitClient, OrbitNode, actor
from orbit_lite.actors.store import machine
from orbit_lite.cli.main import main
from orbit_lite.errors import OrbitError
from orbit_lite.node.cluster import fallback
from orbit_lite.raft import RaftConfig, StoreFailed
from tests.helpers.nodes import Cluster, until_all_host
from tests.helpers.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(150)]  # three nodes and their callers share one core


@dataclass
class Balance:
    cents: Annotated[int, Indexed] = 0
    filler: str = ""


@actor("Purse")
class Purse:
    state: Balance
    context: ActorContext
    totals: DurableDict[str, int]

    async def add(self) -> None:
        self.totals["added"] = await self.totals.get("added", 0) + 1
        self.state.cents += 1
        self.state.filler = os.urandom(4000).hex()

    async def add_with(self, other: str) -> None:
        async def both() -> None:
            await self.context.actor(Purse, other).add()
            self.state.cents += 1

        await self.context.transact(both)

    async def cents(self) -> int:
        return self.state.cents

    async def once(self) -> AsyncIterator[int]:
        yield self.state.cents


@actor("Clerk")
class Clerk:
    """It keeps no state, so a call that was cut off cannot be made again."""

    async def work(self) -> None:
        await asyncio.sleep(0.05)


@asynccontextmanager
async def cluster(folder: Path, count: int = 3, **last: Any) -> AsyncIterator[list[OrbitNode]]:
    """Yield voters, the first of which leads. last: settings of the last one."""
    consensus = RaftConfig(election_timeout_min=1.0, election_timeout_max=1.5, heartbeat_interval=0.1)
    failover = 4.0  # so that a busy machine costs no lease
    async with Cluster(
        folder, actors=[Purse, Clerk], secure=False, failover_timeout=failover, consensus=consensus
    ) as voters:
        nodes = [await voters.add(f"n{number}", **(last if number == count - 1 else {})) for number in range(count)]
        await until(lambda: len(nodes[0].consensus.core.configuration.voters) == count)
        await until_all_host("Purse", *nodes)
        yield nodes


def forbid_growth(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA max_page_count = 1").fetchall()  # SQLite raises it to the present size


async def fill_log(node: OrbitNode) -> None:
    def fill(store):
        forbid_growth(store._database.connection)
        if tail := store._database._tail:
            tail._size = tail.used

    await node.consensus.with_store(fill)


class Callers:
    """Makes every kind of call again and again. Any error fails the test."""

    def __init__(self, group: asyncio.TaskGroup, *callers: Any) -> None:
        self.added = Counter[str]()
        self.is_over = False
        self._rounds = Counter[str]()
        kinds = self._call, self._transact, self._transact_with_id, self._transact_within, self._stream, self._work
        for number, caller in enumerate(callers):
            for kind in kinds:
                name = f"{number}{kind.__name__}"
                self._rounds[name] = 0
                group.create_task(self._repeat(kind, caller, name))

    async def rounds(self, count: int) -> None:
        before = self._rounds.copy()
        await until(lambda: all(self._rounds[name] >= before[name] + count for name in before))

    async def _repeat(self, kind: Any, caller: Any, name: str) -> None:
        while not self.is_over:
            await kind(caller, f"{name}-{self._rounds[name] % 4}")
            self._rounds[name] += 1
            await asyncio.sleep(0.05)

    async def _call(self, caller: Any, key: str) -> None:
        await caller.actor(Purse, key).add()
        self.added[key] += 1

    async def _transact(self, caller: Any, key: str, id: str | None = None) -> None:
        async def both() -> None:
            await caller.actor(Purse, key).add()
            await caller.actor(Purse, f"{key}'s").add()

        for _ in range(2 if id else 1):
            await caller.transact(both, id=id)
        self.added.update([key, f"{key}'s"])

    async def _transact_with_id(self, caller: Any, key: str) -> None:
        await self._transact(caller, key, f"{key}/{self.added[key]}")

    async def _transact_within(self, caller: Any, key: str) -> None:
        await caller.actor(Purse, key).add_with(f"{key}'s")
        self.added.update([key, f"{key}'s"])

    async def _stream(self, caller: Any, key: str) -> None:
        assert [cents async for cents in caller.actor(Purse, key).once()] == [0]

    async def _work(self, caller: Any, key: str) -> None:
        await caller.actor(Clerk, key).work()


@pytest.mark.parametrize("fault", ["follower", "leader", "records", "snapshot", "shards", "removed"])
async def test_no_call_fails_or_runs_twice_when_a_node_leaves_consensus(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    if fault == "records":
        monkeypatch.setattr(machine, "_WRITE_BYTES", 50_000)
    last = {"shards": 2, "shard_carrier": "thread"} if fault == "shards" else {}
    async with cluster(tmp_path, **last) as (first, _, sick), OrbitClient(sick.url) as client:
        if fault == "leader":
            await first.consensus.transfer_leadership(sick.node_id)
        async with asyncio.TaskGroup() as group:
            callers = Callers(group, client, first, sick)
            await callers.rounds(3)
            if fault == "removed":
                await first.consensus.remove_node(sick.node_id)
            else:
                if fault in ("records", "snapshot"):
                    records = sick._wiring.raft.records
                    records._thread.submit(forbid_growth, records._tables._writer).result()
                else:
                    await fill_log(sick)
                if fault == "snapshot":
                    with pytest.raises(StoreFailed):
                        await sick.consensus.take_snapshot()
                await until(lambda: isinstance(sick.consensus.failure, StoreFailed))
            await callers.rounds(3)
            callers.is_over = True
        assert {key: await first.actor(Purse, key).cents() for key in callers.added} == callers.added
        await until(lambda: sick.actors.count() == 0)
        assert {key: state.cents async for key, state in sick.find(Purse, cents__gt=0)} == callers.added
        assert (await sick.drain()).completed


async def test_a_node_asks_for_its_restart_only_once_there_is_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks: list[Path] = []
    has_room = fallback._has_room
    monkeypatch.setattr(fallback, "_FIRST_LOOK", 0.0)
    monkeypatch.setattr(fallback, "_LOOK", 0.01)
    monkeypatch.setattr(fallback, "_has_room", lambda folder: looks.append(folder) or has_room(folder / "room"))
    async with cluster(tmp_path, 1) as (node,):
        serving = asyncio.create_task(node.serve_forever())
        await fill_log(node)
        with pytest.raises(OrbitError, match="full"):  # noqa: PT012  # the log may have some free pages
            while True:
                await node.actor(Purse, "a").add()
        await until(lambda: len(looks) > 2)
        assert not serving.done()
        for name in ("raft", "actors"):
            (tmp_path / "0" / name / "room").mkdir()
        with pytest.raises(StoreFailed, match="started again"):
            await serving


async def test_an_embedded_node_tells_the_operator_when_only_its_restart_is_missing(
    tmp_path, monkeypatch, caplog, capsys
):
    monkeypatch.setattr(fallback, "_FIRST_LOOK", 0.0)
    async with cluster(tmp_path, 1) as (node,):
        await node.actor(Purse, "kept").add()
        await fill_log(node)
        with pytest.raises(OrbitError, match="full"):  # noqa: PT012  # the log may have some free pages
            while True:
                await node.actor(Purse, "a").add()
        await until(lambda: "cannot restart itself" in caplog.text)
        (line,) = (record for record in caplog.records if "cannot restart itself" in record.getMessage())
        assert line.levelname == "ERROR"
        assert "the disk takes writes again" in line.getMessage()
        assert not node.readiness().is_live
        assert "the disk takes writes again" in node.readiness().problems[0]
        assert await asyncio.to_thread(main, ["doctor", "--endpoint", node.url]) != 0
        assert "restart the program that embeds it" in " ".join(capsys.readouterr().out.split())
    async with OrbitNode(node.config, actors=[Purse]) as again:
        assert await again.actor(Purse, "kept").cents() == 1


async def test_a_node_without_a_majority_does_not_wait_for_calls_that_cannot_end(tmp_path: Path) -> None:
    async with cluster(tmp_path, drain_timeout=3600.0) as (*others, last):
        for node in others:
            await node.stop()
        await until(lambda: last.consensus.get_leader() is None and last.directory.permit() is None)
        call = asyncio.create_task(last.actors.ref("Purse", "a").invoke("add", timeout=3600.0))
        await until(lambda: last.in_flight or call.done())
        await last.drain()
        with pytest.raises(OrbitError):
            await call
