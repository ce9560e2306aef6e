"""The cluster's log entries about transactions with participants outside its log.

Each entry becomes a JSON list: the name of its class, then its fields. The reply to an entry is the entry in effect:
the entry itself, or the one that came first.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, TypeAlias, get_args

from orbit_lite.actors.model.entries import UNREADABLE, read_entry, write_entry
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference, Resolution, TransactionId, TransactionOperation


@dataclass(frozen=True, slots=True)
class Begin:
    """The log entry by which a coordinator of this cluster begins a transaction.

    Attributes:
        marker: The name of a record that shows whether the transaction has committed. The record is written atomically
            with the transaction's changes to this cluster's actors, and has no other use. The attribute is None if the
            transaction changes no actors of this cluster.
    """

    transaction: TransactionId
    participants: tuple[AddressableReference, ...]
    marker: AddressableReference | None = None


@dataclass(frozen=True, slots=True)
class Decide:
    """The log entry that records whether a two-phase commit ends in a commit or an abort.

    Attributes:
        id: The transaction's id as a plain string (`TransactionId.id`), without the name of its coordinator.
    """

    id: str
    is_commit: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class End:
    """The log entry that ends a transaction: all participants have carried out the outcome."""

    id: str


@dataclass(frozen=True, slots=True)
class Hold:
    """The log entry by which a participant of this cluster joins a transaction. It must precede a YES vote.

    Attributes:
        attempt: A random id. Several nodes may write a `Hold` for the same participant, and only the first counts. The
            id tells a node whether its own entry was the first.
        since: When the participant joined, in Unix milliseconds.
    """

    transaction: TransactionId
    participant: AddressableReference
    operations: tuple[TransactionOperation, ...]
    attempt: str
    since: int


@dataclass(frozen=True, slots=True)
class Close:
    """The log entry that says that a participant has carried out the outcome, or has voted NO.

    Attributes:
        reason: Why it voted NO, or why an operator decided instead of the coordinator.
    """

    transaction: TransactionId
    participant: AddressableReference
    is_commit: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Refused:
    """The state machine's reply to a log entry that it has refused, and that therefore had no effect."""

    reason: str


Entry: TypeAlias = Begin | Decide | End | Hold | Close | Resolution | Refused

_ENTRIES: Final[dict[str, type[Entry]]] = {kind.__name__: kind for kind in get_args(Entry)}


def encode(entry: Entry) -> bytes:
    """Encode a log entry about a two-phase commit as JSON."""
    return write_entry(entry, ensure_ascii=False, separators=(",", ":"))


def decode(data: bytes) -> Entry:
    """Parse a log entry about a transaction from the JSON of `encode`. Raises ParseError for anything else."""
    try:
        return read_entry(_ENTRIES, data)
    except UNREADABLE as error:
        raise ParseError(f"transactions: {quote(repr(data))} cannot be read: {error!r}") from error
