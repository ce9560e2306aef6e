"""What the journal, the deliveries and operators need from the store of records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol, TypeVar

from orbit_lite._store.dump import Snapshot
from orbit_lite._store.rules import RecordsState, StoredCall
from orbit_lite.model import Life, TransactionEnd
from orbit_lite.model._rows import Page, Question

__all__ = ["Counts", "Store"]

_Answer = TypeVar("_Answer")


@dataclass(frozen=True, slots=True)
class Counts:
    """How many records, scheduled calls and parked calls there are. next_ms: when the next call is due, if any."""

    records: int = 0
    calls: int = 0
    parked: int = 0
    next_ms: int | None = None


class Store(Protocol):
    """Holds the records that a journal's entries change. Coroutines may raise OrbitError."""

    #: Called after an entry that has scheduled or changed calls.
    on_recorded: Callable[[], None] | None
    #: Whether a time comes before the next look at the calls. If no new call does, `on_recorded` is not needed.
    is_soon: Callable[[float], bool]
    #: See `Records.reports_commits`.
    reports_commits: bool
    #: Whether a commit that is larger than an entry must come in parts. If not, it gets an entry of its own.
    _needs_parts: bool

    @property
    def applied_index(self) -> int:
        """See `Records.index`."""

    def listen(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """See `Records.on_transaction`."""

    def is_alive(self, actor: str, epoch: int) -> bool:
        """See `Records.is_alive`."""

    def counts(self) -> Counts:
        """Return what the store holds, as far as this node knows."""

    def _backlog(self) -> Awaitable[object] | None:
        """Return what to wait for before the next entry, if the store is far behind with writing the earlier ones."""

    async def read(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        """Run a query function on the records. It may run several times, and must change nothing."""

    async def _life(self, actor: str, epoch: int) -> Life | None:
        """Return the life that this node's claim has just begun; None if it is known to have ended."""

    async def _pages(self, questions: Sequence[Question]) -> Sequence[Page]:
        """See `Records.read`."""

    def _snapshot(self) -> AbstractContextManager[Snapshot]:
        """Return what opens the store as of now or later. Call this in the event loop, and use the result elsewhere."""

    async def take_due(self, now_ms: int, limit: int, under_way: Collection[int]) -> Sequence[StoredCall]:
        """Return the scheduled calls that this node should make next, the earliest first. Some may not be due yet.

        under_way: the numbers of calls already in flight.
        """
