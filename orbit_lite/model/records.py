"""The records of a cluster's durable actors, and the changes that it commits.

Each activation of a durable actor begins with a claim, a log entry that gives the activation its epoch. Until the next
claim, only changes of this epoch are valid, and only if they build on the record's current version. So a commit that
arrives late does no harm, and a commit sent twice takes effect once.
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
#: How many answers to repeated calls each activation of an actor inherits.
MOST_REPEATED = 1_000
#: A *dormant call* is a scheduled call that never falls due. It only serves to find something by its time, since the
#: stores find calls only by that. These are the name's prefix and the time of a failed run's dormant call.
FAILED_RUN, FAILED_RUN_DUE = "failed run ", 253_370_764_800_001
#: The times of the dormant calls of schedules, and of runs that wait in a queue.
SCHEDULE_DUE = FAILED_RUN_DUE + 1
QUEUED_RUN_DUES = range(FAILED_RUN_DUE + 2, FAILED_RUN_DUE + 2 + 2**32)
#: The times of the dormant calls of running runs. Each time stands for a node's shard.
RUNNING_RUN_DUES = range(QUEUED_RUN_DUES.stop, QUEUED_RUN_DUES.stop + 2**32)
#: The prefix of the arguments of the scheduled call that recovers a running run. The run's id follows.
RECOVERY = '["recover",'
#: The argument prefixes of all internal scheduled calls of runs and queues. The order of such calls means nothing.
UPKEEP = (RECOVERY, '["wake",', '["expire",', '["tick"]')
#: A suffix for the arguments of a new scheduled call whose time the library has computed from the clock, so that it may
#: be brought forward if the clock is set back. The store removes it. Releases up to 0.3.0 read it as space after JSON.
COMPUTED = "\t"
#: In place of the epoch of a change that creates its actor without a claim; see `Records._create`.
UNCLAIMED = 2**63 - 1
#: The id of a delivery. No number in it is too large for SQLite, since callers can choose their calls' ids.
_DELIVERY = re.compile(r"@([0-9]{1,18})/([0-9]{1,18})/[0-9]+")


def delivery_id(number: int, due: int, attempts: int) -> str:
    """Return the call id for one attempt to deliver a scheduled call: `@number/due/attempts`."""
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

    Attributes:
        name: unique among the scheduled calls of one actor.
        arguments: a JSON array.
        due: Unix time in milliseconds.
        every: how the call repeats, in the form that `schedule` reads; empty for a single call.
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

    Attributes:
        at: when it is tried next, as Unix time in milliseconds; None if it is parked after too many failed attempts.
        problem: how the last attempt failed; empty if none has failed.
    """

    call: LaterCall
    at: int | None
    attempts: int = 0
    problem: str = ""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class Life:
    """The result of claiming an actor: the epoch of its new activation, and the contents of its saved record.

    Attributes:
        version: counts the commits; 0 if there is no record.
        state: the state as the actor's class wrote it; None if none is saved.
        repeated: the results of calls that arrived twice in earlier activations, by call id. These are the last
            MOST_REPEATED results, unless they are older than ANSWERS_KEPT.
        spaces: the actor's spaces (sets of rows) that have rows, a floor or a header, by name.
        index_keys: the actor's keys in indexes, as they are stored.
    """

    epoch: int
    version: int = 0
    state: bytes | None = None
    repeated: Mapping[str, str] = field(default_factory=dict)
    spaces: Mapping[str, Space] = field(default_factory=dict)
    index_keys: Sequence[IndexKey] = ()


class Extent(NamedTuple):
    """The counts and sizes of a change, which are checked against the limits of a transaction.

    Attributes:
        calls: the number of calls that it schedules.
        rows: the number of rows that it writes or deletes.
        size: the bytes of its state, its rows and the arguments of its scheduled calls.
        has_rows: whether it changes rows or has index keys.
        problem: why the store cannot accept those rows or keys; empty if it can.
    """

    calls: int = 0
    rows: int = 0
    size: int = 0
    has_rows: bool = False
    problem: str = ""


class Carried(NamedTuple):
    """A change that a transaction's participant has encoded. The coordinator copies the bytes into its log entry.

    Attributes:
        extent: the change's counts and sizes, for the limits.
        unpack: decodes the bytes.
    """

    packed: bytes
    extent: Extent
    unpack: Callable[[], Change]


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class Change:
    """What a commit does to one actor.

    Attributes:
        epoch: the epoch of the actor's activation.
        read: the version of the record on which the change builds.
        version: the version afterwards. It equals `read` for an actor that was only read, whose record must not have
            changed.
        state: the new state. None deletes the record and its rows, and ends the activation; the answers stay.
        answers: results by call id, which `Records.answer` finds. The result of a failed call is a `Failure`, and so is
            a result that does not fit into an entry of the log. There may be millions of answers, so a claim does not
            return them.
        repeated: the results of the few calls that arrived twice. Each later activation gets them from its claim,
            because the first attempt of such a call may still be in flight, and must not run any more.
        later: calls to schedule. Each replaces the scheduled call of the same name.
        cancelled: the names of scheduled calls to drop.
        spaces: changes of rows, by the name of their space. They need a new version.
        index_keys: with a new version, all keys that the actor has afterwards. Without a new version, the change is a
            *fill*: it replaces the actor's keys in the indexes that it names. A fill needs no claim, only the epoch and
            version of a `SavedActor`.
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
            """Decode a field from its stored form at its first use.

            Raises ParseError for an actor that cannot be read.
            """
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
    """A transaction with an id of its own that ran inside another transaction.

    Attributes:
        result: its function's result as JSON, which the cluster remembers under the id.
        begun: the log index that this node had applied when the attempt began.
    """

    id: str
    result: str
    begun: int


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class ChangeSet:
    """Changes that take effect together or not at all.

    Attributes:
        transaction: the transaction's id; empty for a single call.
        result: the JSON text that the cluster remembers under that id.
        begun: the log index that this node had applied when the attempt began. If a later entry has aborted the same
            id, the commit is refused.
        nested: further transactions whose ids are checked and remembered in the same way. Members that are too old for
            them refuse the commit for good.
    """

    changes: Sequence[Change]
    transaction: str = ""
    result: str = ""
    begun: int = 0
    nested: Sequence[NestedTransaction] = ()


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a transaction ended.

    Attributes:
        result: what the transaction's function returned, as JSON text.
    """

    is_committed: bool
    result: str = ""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class TransactionEnd:
    """Reports that a node has applied the commit or abort of a transaction.

    Attributes:
        index: the index of the log entry.
        changes: the committed changes. None means that the entry aborted all attempts begun before `index`.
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
        """The log index to use as `ChangeSet.begun` for a transaction that begins now.

        It may lag behind the log, but every later abort has a higher index.
        """
        ...

    @property
    def reports_commits(self) -> bool:
        """Whether `on_transaction` notifies every node of commits. If not, coordinators notify the actors' nodes."""
        ...

    def now(self) -> int:
        """Return the Unix time in milliseconds, from which actors compute when their scheduled calls are due."""
        ...

    def on_transaction(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """Register a listener for the commits and aborts of transactions.

        The listener runs in the event loop, in the order in which this node applies them.

        Args:
            wanted: the ids of the transactions to report. The collection may change at any time.
        """
        ...

    async def claim(self, actor: AddressableReference) -> Life:
        """Take over the actor with a new epoch, and return its record.

        Changes of earlier epochs are refused from now on.

        Raises OrbitError.
        """
        ...

    async def _peek(self, actor: AddressableReference) -> Life | None:
        """Return the actor's latest epoch and record as far as this node knows, without claiming the actor.

        If the actor has neither a record nor a claim, the epoch is UNCLAIMED.

        Returns:
            None if the actor must be claimed: an operator or a two-phase commit has locked it, or it is new and not all
            members know `_create`.
        """
        ...

    async def _create(self, change: Change) -> int:
        """Commit the first change of a new actor without a claim (epoch UNCLAIMED), and return the actor's real epoch.

        Raises the same errors as `commit`. The change is refused if the actor has a record or a claim, or an answer
        under one of the change's call ids.
        """
        ...

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        """Return whether this is the actor's latest epoch, as far as this node knows.

        Remote records return True if they do not know yet, and look it up for the next call.
        """
        ...

    async def begin(self, transaction: str, first: int | None = None) -> Outcome | int:
        """Prepare an attempt of a transaction: return the log index for its `ChangeSet.begun`.

        If a transaction with this id has already committed, return its outcome instead.

        Args:
            first: for a retry, the index that the first attempt got.

        Raises:
            TransactionAborted: a final `settle` has answered "not committed" since the first attempt. It is not
                retryable.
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
        """Read rows or saved actors. Return a page for each question, all as of one moment.

        Args:
            is_fresh: make sure that this moment is after every commit that any node has acknowledged.

        Raises:
            CommitRefused: a question about rows names an epoch that has ended.
        """
        ...

    async def recall(self, transaction: str) -> Outcome | None:
        """Return how a transaction ended, or None if this node does not know its id."""
        ...

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        """Return the saved result of a call that changed the actor, by the call's id; None if this node knows none."""
        ...

    async def recorded(self, actor: AddressableReference, name: str = "") -> Sequence[RecordedCall]:
        """Return the calls that an actor has scheduled, or only the one of this name, as far as this node knows."""
        ...

    async def _calls_after(self, position: tuple[int, int], limit: int) -> Sequence[tuple[int, int, LaterCall]]:
        """List the cluster's scheduled calls in the order of their next attempts, as (time, number, call).

        Args:
            position: the time and number after which the list begins.
        """
        ...

    async def _fire(self, numbers: Sequence[int], due: int, at: int) -> None:
        """Set the next attempt of the scheduled calls with these numbers to the time `at`.

        Args:
            due: the time for which the calls were scheduled.
        """
        ...

    async def _calls_at(self, at: int, limit: int) -> Sequence[LaterCall] | None:
        """Return the oldest scheduled calls whose next attempt is at the time `at`; with 0, the parked calls.

        Return None if this node's records are outdated.
        """
        ...

    async def _types_after(self, addressable_type: str, actors: int) -> Sequence[str]:
        """List up to `actors` saved actors whose types sort after `addressable_type`, and return their types.

        The types are sorted, and each appears once.

        An empty name starts at the first type.
        """
        ...

    async def settle(self, transaction: str, *, is_final: bool = False) -> Outcome:
        """Return how a transaction ended. If it has not committed by now, abort all attempts that have begun.

        Args:
            is_final: also forbid retries of those attempts; see `begin`. Use it for an answer that goes to the user.
        """
        ...
