"""The records of actors in memory, for tests without a node."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from orbit_lite.errors import CommitRefused
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import ChangeSet, Life


@dataclass
class Row:
    epoch: int = 0
    version: int = 0
    state: bytes | None = None
    answers: dict[str, str] = field(default_factory=dict)
    repeated: dict[str, str] = field(default_factory=dict)


class MemoryRecords:
    """The records of durable actors. delay: returns the seconds that the next claim or commit takes."""

    def __init__(self, delay: Callable[[], float] = lambda: 0.0) -> None:
        self.rows: dict[AddressableReference, Row] = {}
        self.delay = delay
        self._waiting: deque[tuple[ChangeSet, asyncio.Future[None]]] = deque()
        self.claims = self.commits = 0

    async def claim(self, actor: AddressableReference) -> Life:
        await asyncio.sleep(self.delay())
        self.claims += 1
        row = self.rows.setdefault(actor, Row())
        row.epoch = self.claims
        return Life(row.epoch, row.version, row.state, dict(row.repeated))

    def commit(self, changes: ChangeSet) -> asyncio.Future[None]:
        self.commits += 1
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((changes, done))
        asyncio.get_running_loop().call_later(self.delay(), self._apply_next)
        return done

    def _apply_next(self) -> None:
        changes, done = self._waiting.popleft()
        rows = [self.rows[change.actor] for change in changes.changes]
        if any((row.epoch, row.version) != (c.epoch, c.read) for row, c in zip(rows, changes.changes, strict=True)):
            done.set_exception(CommitRefused("the actor has a newer life or record"))
            done.exception()  # marks it as read: the caller may not await it
            return
        for row, change in zip(rows, changes.changes, strict=True):
            row.version, row.state = change.version, change.state
            row.answers.update(change.answers)
            row.repeated.update(change.repeated)
        done.set_result(None)

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        return self.rows[actor].epoch == epoch

    def now(self) -> int:
        return 0

    async def recorded(self, actor: AddressableReference) -> tuple[()]:
        return ()

    def on_transaction(self, listener: object, wanted: object) -> None:
        """Do nothing: there are no transactions here."""

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        return self.rows[actor].answers.get(call)
