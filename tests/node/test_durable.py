"""Durable actors on whole nodes."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.actors import ActorContext, actor
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.node import OrbitNode
from tests.helpers.bank import Balance, Funds

pytestmark = pytest.mark.quick


@actor("DurableAccount")
class Account(Funds):
    pass


@dataclass
class Text:
    text: str = ""


@actor("DurableNote")
class Note:
    state: Text

    async def write(self, text: str) -> None:
        self.state.text = text

    async def read(self) -> str:
        return self.state.text


async def test_a_folder_alone_makes_state_survive(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for expected in (100, 200):
        async with OrbitNode(port=0, data_dir=tmp_path, actors=[Account]) as node:
            assert await node.actor("DurableAccount", "alice").invoke("credit", 100) == expected
    assert "in memory" not in caplog.text


@pytest.mark.parametrize("is_late", [False, True], ids=["at its start", "for a later class"])
async def test_without_a_folder_a_node_says_once_that_state_is_lost(
    caplog: pytest.LogCaptureFixture, is_late: bool
) -> None:
    with caplog.at_level(logging.WARNING, "orbit_lite.records"):
        async with OrbitNode(port=0, actors=[] if is_late else [Account]) as node:
            assert ("set data_dir" in caplog.text) is not is_late
            node.register(Account)
            for key in ("alice", "bob"):
                assert await node.actor("DurableAccount", key).invoke("credit", 100) == 100
    assert [record.getMessage() for record in caplog.records if "set data_dir" in record.getMessage()] == [
        "the state of actors is in memory, and is lost when the node ends: set data_dir to keep it "
        "(`serve --data-dir DIR`). These types are durable: DurableAccount"
    ]


async def test_a_state_that_is_too_large_is_refused_and_the_actor_goes_on() -> None:
    async with OrbitNode(port=0, actors=[Note]) as node:
        note = node.actor("DurableNote", "x")
        await note.invoke("write", "short")
        with pytest.raises(InvocationFailed, match="keep what grows in a DurableList"):
            await note.invoke("write", "x" * 1_000_000)
        assert await note.invoke("read") == "short"


async def test_the_log_says_how_to_get_a_state(caplog: pytest.LogCaptureFixture) -> None:
    @actor("Forgetful")
    class Forgetful:
        async def read(self) -> str:
            return self.state.text  # type: ignore[attr-defined, no-any-return]

    async with OrbitNode(port=0, actors=[Forgetful]) as node:
        with pytest.raises(InvocationFailed, match="AttributeError"):
            await node.actor("Forgetful", "x").invoke("read")
    assert "The class has to annotate it" in caplog.text


async def test_several_nodes_without_consensus_refuse_durable_actors() -> None:
    async with OrbitNode(port=0, actors=[Account]) as first:
        seeds = {first.node_id: first.url}
        async with OrbitNode(port=0, seed_nodes=seeds, actors=[Account]) as second:
            await second.wait_for_members(2)
            with pytest.raises(OrbitError, match="--new-cluster"):
                await second.actor("DurableAccount", "alice").invoke("credit", 100, timeout=5.0)


@actor("DurableReminder")
class Reminder:
    state: Balance
    context: ActorContext

    async def plan(self) -> str:
        return self.context.later("ring", 5, name="bell")

    async def plan_and_fail(self) -> None:
        self.context.later("ring", 1000)
        raise ValueError

    async def ring(self, cents: int) -> None:
        self.state.cents += cents

    async def total(self) -> int:
        return self.state.cents


async def test_an_actor_records_a_call_with_its_state() -> None:
    async with OrbitNode(port=0, actors=[Reminder]) as node:
        reminder = node.actor("DurableReminder", "x")
        with pytest.raises(OrbitError):
            await reminder.invoke("plan_and_fail")
        assert await reminder.invoke("plan") == "bell"
        async with asyncio.timeout(10):
            while await reminder.invoke("total") != 5:  # noqa: ASYNC110  (the call comes from elsewhere)
                await asyncio.sleep(0)


async def test_a_call_for_a_time_that_never_comes_is_refused() -> None:
    async with OrbitNode(port=0, actors=[Waker]) as node:
        waker = node.actor(Waker, "x")
        for after in (1e16, 1e30):
            with pytest.raises(InvocationFailed):
                await waker.wake(after)
        await waker.wake(-1e16)  # long ago, so at once


@actor("DurableWaker")
class Waker:
    state: Balance
    context: ActorContext

    async def wake(self, after: float) -> None:
        self.context.later("ring", after=after)

    async def ring(self) -> None:
        pass


async def test_an_actor_that_was_only_read_leaves_nothing(tmp_path: Path) -> None:
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Account, Waker]) as node:
        await node.actor(Account, "rich").credit(1)
        for key in range(5):
            await node.actor(Account, str(key)).credit(0)
        records: Any = node._wiring.raft.records
        assert len(records.state.recent.records) == 7
        await node.actors.leave(5.0)
        await node.actor(Account, "rich").credit(1)
        there = [actor for actor, record in records.state.recent.records.items() if record is not None]
        assert there == ["$layouts:s:DurableAccount", "DurableAccount:s:rich"]
