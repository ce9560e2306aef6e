"""The limits of calls, states and transactions. docs/reference/limits.md lists them for users."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from orbit_lite.model.records import ChangeSet

#: Bytes of an actor's state. Each change writes all of it, and it must fit into an entry of every release's log.
LARGEST_STATE: Final = 1_000_000
#: Levels of nesting in a value. Orbit-RS reads with serde_json, which stops at 128; the array of arguments and the
#: wrapper take two of them.
DEEPEST_VALUE: Final = 120
#: Bits of an integer. Python writes none of more than 4300 digits (sys.set_int_max_str_digits).
MOST_INTEGER_BITS: Final = 14_000
#: Characters of an actor's key, of the name of a type or a method, and of a call's id. Nodes keep and log them.
LONGEST_KEY: Final = 1_024
LONGEST_NAME: Final = 255
LONGEST_CALL_ID: Final = 1_024
#: Bytes of a transaction's id, in UTF-8.
LONGEST_ID: Final = 16 * 1024
#: Bytes of the result of a transaction with an id, which the cluster keeps.
LARGEST_OUTCOME: Final = 4 << 20
#: Durable actors in a transaction, and the bytes that it saves. A node applies them in one step of its event loop.
MOST_ACTORS: Final = 100_000
LARGEST_TRANSACTION: Final = 32 << 20
#: Calls that one method or transaction schedules. PostgreSQL's sequence `call_numbers` has 131,072 numbers for them.
MOST_SCHEDULED: Final = 100_000
#: Bytes of the arguments of the calls that an actor schedules at once. Each must fit into a message when it is due.
LARGEST_SCHEDULED: Final = 8 << 20
#: Bytes of an entry, for stores without `max_entry_bytes`. A call's result is kept for retries if it fits into one.
LARGEST_ENTRY: Final = 3 << 19
#: Seconds for which a node that drains keeps its streams open.
STREAM_GRACE: Final = 2.0


def outcome_problem(result: str) -> str:
    """Return why the cluster cannot keep this result of a transaction, or an empty text."""
    return _past(_bytes([result]), LARGEST_OUTCOME, "bytes in the result of a transaction with an id")


def schedule_problem(calls: int, size: int) -> str:
    """Return why an actor cannot schedule so many calls with so many bytes of arguments at once, or an empty text."""
    return _past(calls, MOST_SCHEDULED, "calls scheduled at once") or _past(
        size, LARGEST_SCHEDULED, "bytes of arguments in calls scheduled at once"
    )


def transaction_problem(transaction: ChangeSet) -> str:
    """Return why a transaction is too large to commit, or an empty text."""
    changes = transaction.changes
    scheduled = [call.arguments for change in changes for call in change.later]
    size = sum([len(change.state or b"") for change in changes if change.version != change.read])
    size += _bytes([transaction.result, *scheduled, *(inner.result for inner in transaction.nested)])
    return (
        _past(len(changes), MOST_ACTORS, "durable actors in one transaction")
        or _past(len(scheduled), MOST_SCHEDULED, "calls scheduled at once")
        or _past(size, LARGEST_TRANSACTION, "bytes of changed states, scheduled calls and results in one transaction")
    )


def _bytes(texts: Iterable[str]) -> int:
    return sum([len(text) if text.isascii() else len(text.encode(errors="surrogatepass")) for text in texts])


def _past(amount: int, limit: int, what: str) -> str:
    return f"{amount:,} {what} are past the limit of {limit:,}" if amount > limit else ""
