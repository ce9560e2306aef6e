"""The interface that the journal, the delivery of scheduled calls and the admin tools need from a store of records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol, TypeVar

from orbit_lite.actors.store.dump import Snapshot
from orbit_lite.actors.store.layers import StoredCall
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.model.records import Life, TransactionEnd
from orbit_lite.model.rows import Page, Question

_Answer = TypeVar("_Answer")


@dataclass(frozen=True, slots=True)
class Counts:
    """The numbers of records and of scheduled calls in a store.

    Attributes:
        parked: How many scheduled calls are no longer retried.
        next_ms: When the next scheduled call is due, or None if there is none.
    """

    records: int = 0
    calls: int = 0
    parked: int = 0
    next_ms: int | None = None


class Store(Protocol):
    """The interface of a storage backend for actors' records.

    Its user is the journal, the object that writes a node's log entries. The records change when those entries are
    applied. Each async method may raise OrbitError.
    """

    #: Called after an entry that has scheduled or changed calls.
    on_recorded: Callable[[], None] | None
    #: Returns whether a time comes before the next poll for due calls. `on_recorded` is needed only for such calls.
    is_soon: Callable[[float], bool]
    #: Whether listeners on every node hear of commits. If not, coordinators notify the actors' nodes.
    reports_commits: bool
    #: Whether a commit that is larger than an entry must come in parts. If not, it gets an entry of its own.
    _needs_parts: bool

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that this node knows to be applied.

        It may be lower than the log's latest index. `Records.index` explains why that is safe.
        """

    def listen(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """Register `listener`, to be called when a transaction whose id is in `wanted` commits or aborts.

        `Records.on_transaction` has the details.
        """

    def is_alive(self, actor: str, epoch: int) -> bool:
        """Return whether the activation with this epoch is the actor's latest, as far as this node knows."""

    def counts(self) -> Counts:
        """Return how many actor records and scheduled calls the store has. The counts may be out of date."""

    def _backlog(self) -> Awaitable[object] | None:
        """Return an awaitable to await before the next log entry is sent, or None if there is no need to wait.

        A wait is needed if the store has applied many changes that it has not yet written to disk.
        """

    async def read(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        """Run a query function on the records. It may run several times, and must change nothing."""

    async def _claimed_record(self, actor: str, epoch: int) -> Life | None:
        """Return the record of an actor that this node has just claimed (taken over in order to activate it).

        The claim has begun a new activation, whose number is `epoch`. Return None if that activation is known to have
        ended already.
        """

    async def _pages(self, questions: Sequence[Question]) -> Sequence[Page]:
        """Run several queries for rows or index entries on one consistent state, and return a page for each query.

        See `Records.read`.
        """

    def _snapshot(self) -> AbstractContextManager[Snapshot]:
        """Return a context manager that opens a read-only view of the store.

        The view has at least all changes that were applied before this call, and may have later ones. Call this method
        in the event loop, but enter the context manager in another thread.
        """

    async def take_due(self, now_ms: int, limit: int, under_way: Collection[int]) -> Sequence[StoredCall]:
        """Return the scheduled calls that this node should make next, the earliest first. Some may not be due yet.

        Args:
            under_way: The numbers of the calls that are already in flight.
        """
