"""The limits of calls, states and transactions. docs/reference/limits.md lists them for users."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.model.records import Change, ChangeSet, Extent
from orbit_lite.model.rows import size_of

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
#: Bytes of a row's value and key, of a space's header, and of a key in an index. PostgreSQL indexes about 2,700 bytes.
LARGEST_ROW: Final = 1_000_000
LONGEST_ROW_KEY: Final = 1_024
LARGEST_HEADER: Final = 1_024
LONGEST_INDEX_KEY: Final = 1_024
_ALWAYS_FITS: Final = min(LARGEST_ROW, LONGEST_ROW_KEY, LARGEST_HEADER)
#: Rows that one commit writes or deletes, and their bytes for one actor, which must fit into a message.
MOST_ROWS: Final = 100_000
LARGEST_ROWS: Final = 8 << 20
#: Bytes of an actor's changed rows that wait for the store. Calls wait long before that; only tasks can reach it.
LARGEST_IN_FLIGHT: Final = 64 << 20
#: Bytes of an entry, for stores without `max_entry_bytes`. A call's result is kept for retries if it fits into one.
LARGEST_ENTRY: Final = 3 << 19
#: Bytes of a run's id, and of its arguments, its result, a step's result or a signal, each of which is a row.
LONGEST_RUN_ID: Final = 512
LARGEST_RUN_VALUE: Final = 900_000
#: Characters of a request about a run. It holds such a value as a JSON string, whose escapes can triple the size.
LONGEST_RUN_REQUEST: Final = 4 * LARGEST_RUN_VALUE
#: Steps, sleeps and waits of a run since it last started over. A node replays all of them when the run wakes.
MOST_STEPS: Final = 100_000
#: Seconds for a step that holds actors. The log refuses a transaction that began more than ten minutes ago.
LONGEST_SHARED_STEP: Final = 300.0
#: Conditions in a query. A node reads a page for each of them in one step of its event loop.
MOST_CONDITIONS: Final = 32
#: Bytes of an event or a draft as JSON, and how many of its newest events an actor keeps unless its class says more.
LARGEST_EVENT: Final = 900_000
EVENTS_KEPT: Final = 10_000
#: Bytes of the updates that wait in memory for one subscriber. It reads further events from the store.
LARGEST_INBOX: Final = 1 << 20
#: Seconds for which a node that drains keeps its streams open.
STREAM_GRACE: Final = 2.0


def outcome_problem(result: str) -> str:
    """Return why the cluster cannot save this result of a transaction, or an empty string if it can."""
    return _past(_bytes([result]), LARGEST_OUTCOME, "bytes in the result of a transaction with an id")


def schedule_problem(calls: int, size: int) -> str:
    """Check the limits on scheduling calls. Return a message if one is exceeded, and otherwise an empty string.

    Args:
        calls: the number of calls that are scheduled at once.
        size: the total bytes of their arguments.
    """
    if calls > MOST_SCHEDULED:
        return _past(calls, MOST_SCHEDULED, "calls scheduled at once")
    return _past(size, LARGEST_SCHEDULED, "bytes of arguments in calls scheduled at once")


def rows_problem(rows: int, size: int) -> str:
    """Check the limits on how many rows of actors' collections may change at once.

    Return a message if a limit is exceeded, and otherwise an empty string.

    Args:
        rows: the number of changed rows (key-value pairs).
        size: the total bytes of those rows.
    """
    if rows > MOST_ROWS:
        return _past(rows, MOST_ROWS, "rows changed at once")
    return _past(size, LARGEST_ROWS, "bytes of rows changed at once") if size > LARGEST_ROWS else ""


def change_problem(change: Change) -> str:
    """Return why the store cannot accept the rows or the index keys of a change, or an empty string if it can."""
    for name, key, _, _ in change.index_keys:
        if not 0 < len(name) <= LONGEST_NAME:
            return f"the name of an index has {len(name):,} characters, and needs 1 to {LONGEST_NAME}"
        if len(key or b"") > LONGEST_INDEX_KEY:
            return _past(len(key or b""), LONGEST_INDEX_KEY, "bytes in a key of an index")
    if not change.spaces:
        return ""
    if change.version == change.read:
        return "a change of rows needs a new version"
    rows = total = 0
    for name, space in change.spaces.items():
        size = size_of(space.rows)
        rows, total = rows + len(space.rows), total + size
        if len(name) <= LONGEST_NAME and size + len(space.floor) + len(space.header or b"") <= _ALWAYS_FITS:
            continue
        longest_key = max(map(len, [space.floor, *space.rows]))
        if problem := (
            _past(len(name), LONGEST_NAME, "characters in the name of a collection")
            or _past(longest_key, LONGEST_ROW_KEY, "bytes in the key of a row")
            or _past(max(map(len, filter(None, space.rows.values())), default=0), LARGEST_ROW, "bytes in a row")
            or _past(len(space.header or b""), LARGEST_HEADER, "bytes in the header of a collection")
        ):
            return problem
    return rows_problem(rows, total)


def rows_in(changes: Iterable[Change]) -> tuple[int, int]:
    """Return how many rows the changes write or delete, and the total bytes of those rows' keys and values."""
    count = size = 0
    for change in changes:
        for space in change.spaces.values():
            count += len(space.rows)
            size += size_of(space.rows)
    return count, size


def extent_of(change: Change) -> Extent:
    """Return the counts and sizes of a change that the limits apply to.

    If the node that sent the change has measured them already, reuse its figures.
    """
    if change.carried:
        return change.carried.extent
    size = len(change.state or b"") if change.version != change.read else 0
    if change.later:
        size += _bytes([call.arguments for call in change.later])
    if not (change.spaces or change.index_keys):
        return Extent(len(change.later), 0, size)
    rows, in_rows = rows_in([change])
    return Extent(len(change.later), rows, size + in_rows, True, change_problem(change))


def transaction_problem(transaction: ChangeSet) -> str:
    """Return why a transaction is too large to commit, or an empty text."""
    results = 0, 0, _bytes([transaction.result, *map(attrgetter("result"), transaction.nested)])
    calls, rows, size = map(sum, zip(results, *map(extent_of, transaction.changes), strict=False))
    return (
        _past(len(transaction.changes), MOST_ACTORS, "durable actors in one transaction")
        or _past(calls, MOST_SCHEDULED, "calls scheduled at once")
        or _past(rows, MOST_ROWS, "rows changed at once")
        or _past(size, LARGEST_TRANSACTION, "bytes of states, rows, scheduled calls and results in one transaction")
    )


def _bytes(texts: Iterable[str]) -> int:
    return sum([len(text) if text.isascii() else len(text.encode(errors="surrogatepass")) for text in texts])


def _past(amount: int, limit: int, what: str) -> str:
    return f"{amount:,} {what} are past the limit of {limit:,}" if amount > limit else ""


def check_cluster_id(cluster_id: str) -> None:
    """Raise ConfigurationError unless a node can start with this cluster id."""
    if not cluster_id.isascii() or not cluster_id.isprintable():
        raise ConfigurationError(f"cluster_id={quote(cluster_id)!r}: must be printable ASCII")
