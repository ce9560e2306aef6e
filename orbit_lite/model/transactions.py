"""Two-phase commit: operations, votes, states, and the seven messages."""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, ClassVar, TypeAlias

from orbit_lite._base.kinds import check_kind, wrong_kind
from orbit_lite.errors import ParseError
from orbit_lite.model.identifiers import AddressableReference, TransactionId
from orbit_lite.model.messages import Json


@dataclass(frozen=True, slots=True)
class TransactionOperation:
    """One step of a transaction on one actor.

    Attributes:
        operation_data: a JSON value.
        compensation_data: a JSON value, or None without compensation. JSON null on the wire means the same as None.
    """

    operation_id: str
    target_actor: AddressableReference
    operation_type: str
    operation_data: Json
    compensation_data: Json = None


class VoteType(enum.Enum):
    """A participant's answer to Prepare."""

    YES = 0
    NO = 1
    UNCERTAIN = 2


@dataclass(frozen=True, slots=True)
class TransactionVote:
    """A participant's vote in two-phase commit, with an optional reason."""

    type: VoteType
    reason: str | None = None


class StateType(enum.Enum):
    """States of a transaction."""

    PREPARING = 0
    PREPARED = 1
    COMMITTING = 2
    COMMITTED = 3
    ABORTING = 4
    ABORTED = 5
    TIMED_OUT = 6
    FAILED = 7


@dataclass(frozen=True, slots=True)
class TransactionState:
    """The state of a two-phase commit, with optional details."""

    type: StateType
    details: str | None = None


@dataclass(frozen=True, slots=True)
class Prepare:
    """Coordinator → participant: can you commit these operations?

    Attributes:
        operations: what the participant is to do. A list becomes a tuple.
        timeout: seconds, not negative, with millisecond precision. A `timedelta` becomes its seconds.
    """

    kind: ClassVar[str] = "prepare"
    transaction_id: TransactionId
    operations: tuple[TransactionOperation, ...]
    timeout: float

    if TYPE_CHECKING:  # the arguments have wider types than the attributes

        def __init__(
            self, transaction_id: TransactionId, operations: Iterable[TransactionOperation], timeout: float | timedelta
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.operations) is not tuple:
            if not hasattr(self.operations, "__iter__"):
                check_kind("operations", self.operations, "a list", "__getitem__")
            object.__setattr__(self, "operations", tuple(self.operations))
        timeout: object = self.timeout
        if isinstance(timeout, timedelta):
            object.__setattr__(self, "timeout", timeout.total_seconds())
        elif not hasattr(timeout, "__float__"):
            raise wrong_kind("timeout", timeout, "seconds or a timedelta")
        if not (math.isfinite(self.timeout) and 0 <= self.timeout < 2**53 / 1000):
            raise ParseError(f"timeout {self.timeout}: must be seconds, finite and not negative")


@dataclass(frozen=True, slots=True)
class Vote:
    """Participant → coordinator: the answer to Prepare."""

    kind: ClassVar[str] = "vote"
    transaction_id: TransactionId
    participant: AddressableReference
    vote: TransactionVote


@dataclass(frozen=True, slots=True)
class Commit:
    """Coordinator → participant: commit the operations."""

    kind: ClassVar[str] = "commit"
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Abort:
    """Coordinator → participant: undo the operations."""

    kind: ClassVar[str] = "abort"
    transaction_id: TransactionId
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Acknowledge:
    """Participant → coordinator: the decision was carried out, or why that failed."""

    kind: ClassVar[str] = "acknowledge"
    transaction_id: TransactionId
    participant: AddressableReference
    success: bool
    error: str | None = None


@dataclass(frozen=True, slots=True)
class QueryStatus:
    """Any node → any node: what is the state of this transaction?"""

    kind: ClassVar[str] = "query_status"
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class StatusResponse:
    """The answer to QueryStatus."""

    kind: ClassVar[str] = "status_response"
    transaction_id: TransactionId
    state: TransactionState


TransactionMessage: TypeAlias = Prepare | Vote | Commit | Abort | Acknowledge | QueryStatus | StatusResponse
