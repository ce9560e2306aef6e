"""The records of a cluster's durable actors, and the changes that it commits.

Each life of a durable actor begins with a claim, a log entry that gives the life its epoch. Until the next claim, only
changes of this epoch are valid, and only if they build on the record's current version. So a commit that arrives late
does no harm, and a commit sent twice takes effect once.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, Protocol

from orbit_lite.model._actor_text import actor_from_text
from orbit_lite.model._rows import IndexKey, Page, Question, Space, SpaceChange, unpack_index_keys
from orbit_lite.model.identifiers import AddressableReference

__all__ = [
    "ANSWERS_KEPT",
    "MOST_REPEATED",
    "Change",
    "ChangeSet",
    "LaterCall",
    "Life",
    "Outcome",
    "RecordedCall",
    "Records",
    "TransactionEnd",
]

#: Minimum seconds to keep the answers of calls.
ANSWERS_KEPT = 600.0
#: How many answers to repeated calls each life of an actor inherits.
MOST_REPEATED = 1_000
#: Begins the name of the scheduled call that marks a failed run, and its time: the stores find calls only by that.
FAILED_RUN, FAILED_RUN_DUE = "failed run ", 253_370_764_800_001
#: The times of those that mark schedules and queued runs.
SCHEDULE_DUE = FAILED_RUN_DUE + 1
QUEUED_RUN_DUES = range(FAILED_RUN_DUE + 2, FAILED_RUN_DUE + 2 + 2**32)
#: The times of those that mark running runs. Each stands for a node's shard.
RUNNING_RUN_DUES = range(QUEUED_RUN_DUES.stop, QUEUED_RUN_DUES.stop + 2**32)
#: Begins the arguments of the scheduled call that looks after a running run. The run's id follows.
RECOVERY = '["recover",'
#: The same for all scheduled calls by which a run or a queue looks after itself. Their order means nothing.
UPKEEP = (RECOVERY, '["wake",', '["expire",', '["tick"]')
#: Ends the arguments of a new scheduled call whose time the library has computed from the clock, so that it may be
#: brought forward if the clock is set back. The store takes it off. To releases up to 0.3.0, it is space after JSON.
COMPUTED = "\t"
#: In place of the epoch of a change that creates its actor without a claim; see `Records._create`.
UNCLAIMED = 2**63 - 1
#: The id of a delivery. No number in it is too large for SQLite, since callers can choose their calls' ids.
_DELIVERY = re.compile(r"@([0-9]{1,18})/([0-9]{1,18})/[0-9]+")


def delivery_id(number: int, due: int, attempts: int) -> str:
    """Return the id of the call that makes an attempt at a scheduled call."""
    return f"@{number}/{due}/{attempts}"


def is_scheduled(call_id: str) -> bool:
    """Return whether the id is that of a scheduled call's delivery, or of a call that it has caused."""
    return call_id.startswith("@")


def delivery_of(call_id: str) -> tuple[int, int] | None:
    """Return the number and due time of a scheduled call from the id of its delivery, or None for any other id."""
    match = _DELIVERY.fullmatch(call_id)  # no match: for example, a call made by the delivered one
    return None if match is None else (int(match[1]), int(match[2]))


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class LaterCall:
    """A call that an actor has scheduled, to be made when it is due.

    name: unique among the scheduled calls of one actor. arguments: a JSON array. due: Unix time in milliseconds.
    every: how it repeats, as `schedule` reads it; empty: once.
    """

    name: str
    target: AddressableReference
    method: str
    arguments: str
    due: int
    every: str = ""


@dataclass(frozen=True, slots=True)
class RecordedCall:
    """A scheduled call as the cluster stores it.

    at: when it is tried next, Unix time in milliseconds; None: never, because too many attempts have failed. problem:
    how the last attempt failed; empty: none has.
    """

    call: LaterCall
    at: int | None
    attempts: int = 0
    problem: str = ""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class Life:
    """A claim's result: the epoch of the actor's new life, and the contents of its record.

    version: counts the commits; 0: there is no record. state: as the actor's class wrote it; None: nothing. repeated:
    `Change.repeated` from earlier lives: the last MOST_REPEATED, unless older than ANSWERS_KEPT. spaces: those with
    rows, a floor or a header, by name. index_keys: as they are stored.
    """

    epoch: int
    version: int = 0
    state: bytes | None = None
    repeated: Mapping[str, str] = field(default_factory=dict)
    spaces: Mapping[str, Space] = field(default_factory=dict)
    index_keys: Sequence[IndexKey] = ()


class Extent(NamedTuple):
    """What the limits need to know of a change. has_rows: or index keys. problem: why the store cannot take these."""

    calls: int = 0
    rows: int = 0
    size: int = 0
    has_rows: bool = False
    problem: str = ""


class Carried(NamedTuple):
    """The bytes of a participant's change, which its coordinator puts into the entry as they are."""

    packed: bytes
    extent: Extent
    unpack: Callable[[], Change]


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class Change:
    """What a commit does to one actor.

    epoch: the actor's epoch. read: the record's version on which the change builds. version: the one afterwards; the
    same as `read` for an actor that was only read, whose record must not have changed. state: the new state; None: the
    record is deleted, which ends the life; the answers stay. later: calls to schedule; each replaces its namesake.
    cancelled: names of scheduled calls to drop.

    answers: results by call id, which `Records.answer` finds; that of a failed call is a `Failure`. There may be
    millions of them, so a claim does not return them. repeated: the same for the few calls that arrived twice. Each
    later life gets them from its claim: the first attempt of such a call may still be in flight, and must not run any
    more. A result that does not fit into an entry of the log is kept as a failure that says so.

    spaces: changes of rows, by the name of their space; they need a new version. Deleting the record deletes all rows.
    index_keys: with a new version, all that the actor has afterwards. Without one, the change is a fill: it replaces
    the actor's keys in the indexes that it names. A fill needs no claim, only the epoch and version of a `SavedActor`.
    """

    actor: AddressableReference
    epoch: int
    read: int
    version: int
    state: bytes | None = None
    answers: Mapping[str, str] = field(default_factory=dict)
    repeated: Mapping[str, str] = field(default_factory=dict)
    later: Sequence[LaterCall] = ()
    cancelled: Sequence[str] = ()
    spaces: Mapping[str, SpaceChange] = field(default_factory=dict)
    index_keys: Sequence[IndexKey] = ()
    #: A change that was read has `actor`, `later` and `index_keys` as they are stored: the rules need no more.
    stored_actor: str = field(init=False, repr=False, compare=False)
    stored_calls: Sequence[tuple[str, str, str, str, int, str]] = field(init=False, repr=False, compare=False)
    stored_keys: bytes = field(init=False, repr=False, compare=False)
    carried: Carried | None = field(default=None, init=False, repr=False, compare=False)

    if not TYPE_CHECKING:  # else any attribute would pass

        def __getattr__(self, name):
            """Work out a field at its first use. Raises ParseError for an actor that cannot be read."""
            if name not in Change.__slots__:
                raise AttributeError(f"'Change' object has no attribute {name!r}")
            if name in ("stored_actor", "stored_calls", "stored_keys", "carried"):
                return None
            if name == "actor":
                self.actor = actor_from_text(self.stored_actor)
            elif self.carried:
                whole = self.carried.unpack()
                for one in Change.__match_args__:
                    setattr(self, one, getattr(whole, one))
            else:
                self.later = tuple(
                    LaterCall(call[0], actor_from_text(call[1]), *call[2:]) for call in self.stored_calls
                )
                self.index_keys = unpack_index_keys(self.stored_keys)
            return object.__getattribute__(self, name)


@dataclass(frozen=True, slots=True)
class NestedTransaction:
    """A transaction with an id of its own that ran inside another one. result, begun: as in `ChangeSet`."""

    id: str
    result: str
    begun: int


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class ChangeSet:
    """Changes that take effect together or not at all.

    transaction: its id, under which the cluster remembers `result` (JSON text); empty for a single call. begun: the
    index that this node had applied when the attempt began; an abort of the same id in a later entry refuses it.
    nested: further ids that are checked and remembered in the same way. Members that are too old for them refuse the
    commit for good.
    """

    changes: Sequence[Change]
    transaction: str = ""
    result: str = ""
    begun: int = 0
    nested: Sequence[NestedTransaction] = ()


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a transaction ended. result: what its function returned, as JSON text."""

    is_committed: bool
    result: str = ""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class TransactionEnd:
    """The end of a transaction, as each node applies it.

    index: the log entry's index. changes: what it committed; None: it aborted all attempts begun before `index`.
    """

    transaction: str
    index: int
    changes: Sequence[Change] | None = None


class Records(Protocol):
    """The records of all durable actors of the cluster: on this node, or behind a connection.

    Every coroutine may raise OrbitError. Reads see at least what this node has claimed and committed.
    """

    @property
    def index(self) -> int:
        """The `begun` for a transaction whose id is new: smaller than the index of any later abort. It may lag."""
        ...

    @property
    def reports_commits(self) -> bool:
        """Whether `on_transaction` notifies every node of commits. If not, coordinators notify the actors' nodes."""
        ...

    def now(self) -> int:
        """Return the Unix time in milliseconds, from which actors compute when their scheduled calls are due."""
        ...

    def on_transaction(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """Tell the listener how transactions end, in the event loop, in the order in which this node applies the ends.

        wanted: the ids to report; it may change at any time.
        """
        ...

    async def claim(self, actor: AddressableReference) -> Life:
        """Begin a new life of the actor. From now on, changes of earlier lives are refused. Raises OrbitError."""
        ...

    async def _peek(self, actor: AddressableReference) -> Life | None:
        """Return the actor's latest life as far as this node knows, and begin no other.

        If it has neither a record nor a claim, the epoch is UNCLAIMED. None: the actor must be claimed, because an
        operator or a two-phase commit holds it, or because it is new and not all members know `_create`.
        """
        ...

    async def _create(self, change: Change) -> int:
        """Commit the first change of a life whose epoch is UNCLAIMED, and return its real epoch.

        Raises as `commit`. It is refused if the actor has a record or a claim, or an answer under one of its ids.
        """
        ...

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        """Return whether the actor's life of this epoch is its latest one, as far as this node knows.

        Remote records return True if they do not know yet, and look it up for the next call.
        """
        ...

    async def begin(self, transaction: str, first: int | None = None) -> Outcome | int:
        """Return the outcome if this id has committed, else the `begun` for a new attempt.

        first: for a retry, the `begun` of the first attempt. Raises TransactionAborted, not retryable, if a final
        `settle` has answered "not committed" since then.
        """
        ...

    def commit(self, changes: ChangeSet) -> Awaitable[None]:
        """Start making changes durable. Changes to one actor take effect in the order of the calls.

        The result completes when they are durable and applied on this node; it need not be awaited. It raises
        CommitRefused when nothing has changed, and StateUnknown when the outcome is unknown. A transaction whose id has
        committed before is refused, too; `recall` then has its outcome. UniqueViolation is the CommitRefused for a
        unique key that another actor has.
        """
        ...

    async def read(self, questions: Sequence[Question], *, is_fresh: bool = False) -> Sequence[Page]:
        """Return a page for each question, all as of one moment.

        is_fresh: that moment is after every commit that any node has acknowledged. Raises CommitRefused for a question
        about rows whose epoch has ended.
        """
        ...

    async def recall(self, transaction: str) -> Outcome | None:
        """Return how a transaction ended, as far as this node knows; None: it does not know the id."""
        ...

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        """Return the result of a call that changed the actor, as far as this node knows; None: it knows of none."""
        ...

    async def recorded(self, actor: AddressableReference, name: str = "") -> Sequence[RecordedCall]:
        """Return the calls that an actor has scheduled, or only the one of this name, as far as this node knows."""
        ...

    async def _calls_after(self, position: tuple[int, int], limit: int) -> Sequence[tuple[int, int, LaterCall]]:
        """Return the next scheduled calls, each after the time at which it is tried next and its number.

        position: such a time and number.
        """
        ...

    async def _fire(self, numbers: Sequence[int], due: int, at: int) -> None:
        """Have scheduled calls tried at a time. due: the time for which they were scheduled."""
        ...

    async def _calls_at(self, at: int, limit: int) -> Sequence[LaterCall] | None:
        """Return the oldest scheduled calls that are tried next at a time. None: this node's records are outdated.

        at: 0 for the parked calls.
        """
        ...

    async def _types_after(self, addressable_type: str, actors: int) -> Sequence[str]:
        """Return the types of so many saved actors that follow a type, in order. All types follow the empty name."""
        ...

    async def settle(self, transaction: str, *, is_final: bool = False) -> Outcome:
        """Return how a transaction ended. If it has not committed by now, no attempt that has begun ever commits.

        is_final: nor does a retry of such an attempt, see `begin`. For an answer that goes to the user.
        """
        ...
