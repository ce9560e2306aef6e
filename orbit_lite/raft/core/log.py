"""The replicated log in memory (Raft §5.3, §7).

Entries are contiguous. After a compaction the log keeps the term of the last dropped entry (`base`), because the
consistency check needs it. Terms never decrease along a log, so they are searched by bisection.

The log tracks three indices: `last_index` is its last entry, `handed` the last entry that was handed to the store, and
`durable` the last entry on disk. It also tracks the configurations in its entries: a truncation that removes a
configuration puts the previous one back in force.

Applied entries are rarely read again, so the log *packs* them: it keeps a plain tuple in place of an entry and its
command. That takes less memory, and CPython's garbage collector stops following such a tuple.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from orbit_lite.errors import ParseError
from orbit_lite.model import (
    CoordinatorAssignment,
    HeartBeat,
    LiteCommand,
    LogEntry,
    NodeId,
    RaftCommand,
)
from orbit_lite.raft.core.configurations import CONFIG, decode_configuration
from orbit_lite.raft.core.errors import StoreCorrupt
from orbit_lite.raft.core.messages import Configuration, SnapshotMeta, Stored

#: Bytes for JSON names, punctuation and numbers of a command, and for tags, lengths and numbers of its entry.
_ENTRY_OVERHEAD = 160

#: JSON escapes a character in at most six bytes.
_BYTES_PER_CHARACTER = 6

#: The fewest entries that are packed at once.
_PACKED_AT_ONCE = 16


def wire_bytes(command: RaftCommand) -> int:
    """Return an upper bound for the bytes of this command's entry in an AppendEntries, including base64's overhead."""
    if type(command) is LiteCommand:
        return (len(command.data) + 2) // 3 * 4 + _BYTES_PER_CHARACTER * len(command.client) + _ENTRY_OVERHEAD
    match command:
        case HeartBeat() | LiteCommand():
            return _ENTRY_OVERHEAD
        case CoordinatorAssignment(transaction_id, coordinator):
            return _ENTRY_OVERHEAD + _BYTES_PER_CHARACTER * len(transaction_id) + _node_bytes(coordinator)
        case _:
            return _ENTRY_OVERHEAD + _node_bytes(command.node)


def _node_bytes(node_id: NodeId) -> int:
    return _BYTES_PER_CHARACTER * (len(node_id.key) + len(node_id.namespace))


class RaftLog:
    """The entries of one node's Raft log that are in memory.

    `base_index` is the index of the last entry that was compacted away. Some methods require a *valid* index, which is
    any index from `base_index` to `last_index`, both included.
    """

    __slots__ = (
        "_configurations",
        "_entries",
        "_packed",
        "_sizes",
        "_terms",
        "base_index",
        "configuration",
        "configuration_index",
        "durable",
        "handed",
        "last_index",
    )

    def __init__(self, stored: Stored) -> None:
        """Load what a store holds. Raises StoreCorrupt if that has gaps or contradicts itself."""
        entries, snapshot = stored.entries, stored.snapshot
        if snapshot is not None and entries and entries[-1].index < snapshot.index:
            entries = ()
        covered = snapshot.index if snapshot is not None else 0
        if entries and entries[0].index > covered + 1:
            raise StoreCorrupt(f"the log begins at {entries[0].index}, and the snapshot before it ends at {covered}")
        self._configurations: list[tuple[int, Configuration]] = []
        is_whole = bool(entries) and entries[0].index == 1  # then a follower can get all of it, without the snapshot
        if snapshot is not None and not is_whole:
            self._reset(snapshot.index, snapshot.term)
            if entries and entries[0].index <= snapshot.index:
                self._reset(entries[0].index, entries[0].term)
                entries = entries[1:]
        else:
            self._reset(0, 0)
        for position, entry in enumerate(entries, self.base_index + 1):
            if entry.index != position or entry.term < self.last_term:
                raise StoreCorrupt(f"the log's entry {position} reads {entry.index} of term {entry.term}")
            self.append((entry,))
        if snapshot is not None:
            if self.term(snapshot.index) != snapshot.term:
                raise StoreCorrupt(f"the log's entry {snapshot.index} is not that of the snapshot's end")
            later = [(index, known) for index, known in self._configurations if index > snapshot.index]
            self._configurations = [(snapshot.index, snapshot.configuration), *later]
        self._note_configuration()
        self.durable = self.handed = self.last_index

    def _reset(self, base_index: int, base_term: int) -> None:
        self.base_index = self.last_index = base_index
        self._entries: list[Any] = []  # each a LogEntry, or its packed form
        self._packed = base_index  # no entry after this index is packed
        # These two have an item for the base, and one for each entry.
        self._terms = [base_term]
        self._sizes = [0]  # wire bytes of everything up to and including the entry, from some origin

    # ------------------------------------------------------------ what is there

    @property
    def first_index(self) -> int:
        """The index of the first entry in memory, or of the next one if there is none."""
        return self.base_index + 1

    @property
    def last_term(self) -> int:
        return self._terms[-1]

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the index is outside `base_index` to `last_index`."""
        return self._terms[index - self.base_index] if self.base_index <= index <= self.last_index else None

    def last_with_term_up_to(self, term: int, index: int) -> int:
        """Return the last index up to `index` whose entry has a term of at most `term`.

        Return `base_index - 1` if the log in memory has no such index.
        """
        before = self.base_index - 1
        return before + bisect_right(self._terms, term, 0, max(0, min(index, self.last_index) - before))

    def slice(self, first: int, last: int) -> tuple[LogEntry, ...]:
        """Return the entries first..last, both included; first ≥ first_index."""
        items = self._entries[first - self.base_index - 1 : last - self.base_index]
        if first > self._packed:
            return tuple(items)
        return tuple(
            LogEntry(item[0], index, LiteCommand(*item[2:]), item[1]) if type(item) is tuple else item
            for index, item in enumerate(items, first)
        )

    def batch(self, first: int, *, max_bytes: int, max_entries: int) -> tuple[LogEntry, ...]:
        """Return the entries from `first` on that fit into one AppendEntries. A single entry may exceed `max_bytes`."""
        start, sizes = first - self.base_index - 1, self._sizes
        end = min(bisect_right(sizes, sizes[start] + max_bytes, start) - 1, start + max_entries)
        return self.slice(first, max(self.base_index + end, first))

    def wire_bytes(self, after: int, last: int) -> int:
        """Return the size on the wire of the entries in memory with `after` < index <= `last`."""
        base, sizes = self.base_index, self._sizes
        return sizes[last - base if last > base else 0] - sizes[after - base if after > base else 0]

    def wire_bytes_behind(self, index: int) -> int:
        """Return the size on the wire of all entries after `index`."""
        return self.wire_bytes(index, self.last_index)

    def first_within(self, max_bytes: int, last: int) -> int:
        """Return the smallest index `first` such that the entries `first` to `last` total at most `max_bytes`."""
        end = max(0, last - self.base_index)
        return self.first_index + bisect_left(self._sizes, self._sizes[end] - max_bytes, 0, end)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this end is at least as up to date as this one (Raft §5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    # ------------------------------------------------------------ configurations

    def _note_configuration(self) -> None:
        """Set `configuration` to the latest one in the log, committed or not, or to an empty one if there is none."""
        self.configuration_index, self.configuration = (self._configurations or [(0, _UNKNOWN)])[-1]

    def configuration_at(self, index: int) -> Configuration:
        """Return the cluster's configuration as of the entry at `index`, from `base_index` to `last_index`."""
        position = bisect_right(self._configurations, index, key=lambda known: known[0])
        return self._configurations[position - 1][1] if position else _UNKNOWN

    def removals(self, after: int, last: int) -> dict[NodeId, int]:
        """Return the nodes that the entries with `after` < index <= `last` remove, each with its last such index."""
        return {
            member.node_id: index
            for (_, before), (index, configuration) in pairwise(self._configurations)
            if after < index <= last
            for member in before.members
            if configuration.member(member.node_id) is None
        }

    # ------------------------------------------------------------ changes

    def append(self, entries: Sequence[LogEntry]) -> None:
        """Append entries that continue the log, or replace everything from the first one's index on."""
        first = entries[0].index
        if first <= self.last_index:
            self._truncate(first)
        size = self._sizes[-1]
        for entry in entries:
            command = entry.command
            if type(command) is LiteCommand and command.kind == CONFIG:
                self._add_configuration(entry.index, command.data)
            size += wire_bytes(command)
            self._sizes.append(size)
            self._terms.append(entry.term)
            self._entries.append(entry)
            self.last_index = entry.index

    def _add_configuration(self, index: int, data: bytes) -> None:
        try:
            configuration = decode_configuration(data)
        except ParseError as exc:
            raise StoreCorrupt(f"the log's entry {index}: {exc}") from exc
        self._configurations.append((index, configuration))
        self._note_configuration()

    def pack(self, last: int) -> None:
        """Pack the entries up to the valid index `last`, unless only a few are left to pack."""
        packed = max(self._packed, self.base_index)
        if last - packed < _PACKED_AT_ONCE:
            return
        part = slice(packed - self.base_index, last - self.base_index)
        self._entries[part] = [
            (entry.term, entry.timestamp_ms, command.kind, command.client, command.seq, command.data, command.since)
            if type(command := entry.command) is LiteCommand
            else entry
            for entry in self._entries[part]
        ]
        self._packed = last

    def _truncate(self, first: int) -> None:
        position = first - self.base_index
        del self._entries[position - 1 :], self._terms[position:], self._sizes[position:]
        while self._configurations and self._configurations[-1][0] >= first:
            self._configurations.pop()
        self._note_configuration()
        self.last_index = first - 1
        self._packed = min(self._packed, first - 1)
        self.handed = min(self.handed, first - 1)
        self.durable = min(self.durable, first - 1)

    def compact(self, first_index: int) -> None:
        """Drop the entries before `first_index` from memory. `first_index` may be at most `last_index + 1`."""
        count = first_index - 1 - self.base_index
        if count <= 0:
            return
        self.base_index = first_index - 1
        del self._entries[:count], self._terms[:count], self._sizes[:count]
        in_force = bisect_left(self._configurations, first_index, key=lambda known: known[0]) - 1
        del self._configurations[: max(0, in_force)]

    def restart(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log with a snapshot, whose configuration is then in force."""
        self._reset(snapshot.index, snapshot.term)
        self._configurations = [(snapshot.index, snapshot.configuration)]
        self._note_configuration()
        self.durable = self.handed = snapshot.index


_UNKNOWN = Configuration("")
