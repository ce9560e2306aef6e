"""Scheduled calls without a node. The time is an argument."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any
from unittest.mock import AsyncMock

import pytest

from orbit_lite.actors.scheduled import deliveries as deliveries_module
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.workflows.deliveries import Deliveries
from orbit_lite.model import AddressableReference, InvocationRequest, LaterCall
from orbit_lite.model.records import Change, ChangeSet
from tests.helpers.waiting import settle

ALICE = AddressableReference.of("Account", "alice")
BOB = AddressableReference.of("Account", "bob")


class World:
    """A lone node whose clock the test sets. made: the calls that have arrived, with their ids."""

    def __init__(self) -> None:
        self.now = 1_000_000
        self.machine = RecordsMachine()
        self.journal = Journal(
            LoneLog(self.machine), self.machine, name="n1/1", clock=lambda: self.now, now=lambda: self.now
        )
        self.deliveries = Deliveries(
            self.journal, self.machine, leads=lambda: True, longest_pause=60.0, check_clock=AsyncMock()
        )
        self.made: list[tuple[str, str]] = []
        self.answer: Callable[[], None] = lambda: None
        self._changes = 0
        self._epoch = 0

    async def handle(self, request: InvocationRequest, **_: Any) -> str:
        self.made.append((request.method, request.call_id))
        self.answer()
        return "null"

    async def commit(
        self, *later: LaterCall, cancelled: tuple[str, ...] = (), answers: Mapping[str, str] | None = None
    ) -> None:
        self._epoch = self._epoch or (await self.journal.claim(ALICE)).epoch
        read, self._changes = self._changes, self._changes + 1
        change = Change(ALICE, self._epoch, read, read + 1, b"", answers or {}, later=later, cancelled=cancelled)
        await self.journal.commit(ChangeSet([change]))

    async def at(self, now: int) -> list[str]:
        """Set the clock, and return the methods that were called by then."""
        self.now = now
        self.deliveries._wakeup.set()
        return await self.soon()

    async def soon(self) -> list[str]:
        """Return the methods that are called without further news."""
        await settle()
        made, self.made = [method for method, _ in self.made], []
        return made

    def left(self) -> list[tuple[str, int, int]]:
        """Return name, time and attempts of Alice's scheduled calls."""
        return [(call.name, call.at_ms, call.attempts) for call in self.machine.state.calls_of("Account:s:alice")]


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    monkeypatch.setattr(deliveries_module, "_GATHER", 0.0)
    world = World()
    world.deliveries.start(world)
    yield world
    await world.deliveries.close()
    await world.journal.close()
    world.machine.close()


def later(name: str, due: int, every: str = "") -> LaterCall:
    return LaterCall(name, BOB, name, "[]", due, every)
