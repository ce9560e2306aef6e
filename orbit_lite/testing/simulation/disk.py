"""A simulated disk with the `LogStore` protocol: durable data, writes in progress, and the effects of a crash.

A write begins, takes virtual time, and finishes; until then nothing of it counts. Writes finish in the order in which
they began. A crash in between draws how many of them reached the disk, from the first on, and whether the next one was
torn. `load` drops a torn write, because its checksum is wrong, as a store's recovery does. A write counts as a whole or
not at all, as a store promises.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from random import Random

from orbit_lite.errors import InternalError
from orbit_lite.model import LogEntry, NodeId
from orbit_lite.raft import HardState, SnapshotChunk, SnapshotMeta, Stored, StoreFailed

__all__ = ["SimulatedDisk", "Write", "checksum"]


def checksum(data: bytes) -> str:
    """Return a checksum for `SnapshotMeta`."""
    return blake2b(data, digest_size=32).hexdigest()


@dataclass(slots=True, eq=False)
class Write:
    """One transaction. snapshot: a snapshot of our own state, with its bytes and the first index that the log keeps."""

    hard_state: HardState | None = None
    entries: Sequence[LogEntry] = ()
    chunk: SnapshotChunk | None = None
    install: SnapshotMeta | None = None
    snapshot: tuple[SnapshotMeta, bytes, int] | None = None


class SimulatedDisk:
    """The disk of one node. All its attributes and queries describe durable data.

    fails_next: why the next write fails, or None. failed: a write failed, and the disk refuses others until it is
    reopened. torn: number of torn writes that were dropped.
    """

    def __init__(self, store_id: str, stored: Stored = Stored()) -> None:  # noqa: B008  (frozen)
        self._store_id = store_id
        self.hard_state = stored.hard_state
        self.snapshot = stored.snapshot
        self.snapshot_data = b""
        self._draft = b""
        self.entries: list[LogEntry] = list(stored.entries)  # contiguous
        self.incoming: SnapshotMeta | None = None
        self.incoming_data = bytearray()
        self.fails_next: str | None = None
        self.failed = False
        self.torn = 0
        self._peers: dict[NodeId, str] = {}
        self._writing: list[Write] = []

    # ---------------------------------------------------------------- what is durable

    @property
    def store_id(self) -> str:
        return self._store_id

    @property
    def life(self) -> str:
        return ""

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.snapshot.index if self.snapshot else 0

    def term_at(self, index: int) -> int | None:
        """Return the term of the durable entry, or None if it is missing or only part of a snapshot."""
        if self.entries and 0 <= (place := index - self.entries[0].index) < len(self.entries):
            return self.entries[place].term
        if self.snapshot is not None and index == self.snapshot.index:
            return self.snapshot.term
        return None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is durable, in the log or in the snapshot."""
        found = self.term_at(index)
        return found == term if found is not None else self.snapshot is not None and index < self.snapshot.index

    def load(self) -> Stored:
        incoming = (self.incoming, len(self.incoming_data)) if self.incoming else None
        return Stored(self.hard_state, self.snapshot, tuple(self.entries), incoming)

    def read_snapshot(self, meta: SnapshotMeta, offset: int, size: int) -> bytes:
        if self.snapshot != meta:
            raise LookupError(f"the snapshot up to {meta.index} was replaced")
        return self.snapshot_data[offset : offset + size]

    def peers(self) -> Mapping[NodeId, str]:
        return self._peers

    def remember_peer(self, node_id: NodeId, store_id: str | None) -> None:
        peers = {known: seen for known, seen in self._peers.items() if known != node_id}
        self._peers = peers if store_id is None else peers | {node_id: store_id}

    # ---------------------------------------------------------------- writing

    def begin(self, write: Write) -> None:
        """Begin a write. After a StoreFailed nothing of it is written."""
        if self.failed:
            raise StoreFailed("the store refuses writes since one failed")
        if self.fails_next == "full":
            self.fails_next, self.failed = None, True
            raise StoreFailed("no space left on device")
        self._writing.append(write)

    def finish(self, write: Write) -> bool:
        """Make the oldest write in progress durable. Return False if it installs a damaged snapshot, which is dropped.

        Raises StoreFailed when the disk reports an error: then nobody knows whether the write is durable.
        """
        if self.fails_next == "io error":
            self.fails_next, self.failed = None, True
            raise StoreFailed("fsync: input/output error")
        if self._writing.pop(0) is not write:
            raise InternalError("writes are finished in the order in which they were begun")
        return self._apply(write)

    def crash(self, random: Random) -> str:
        """Lose power. Return the fate of the writes in progress: "", "lost", "kept", "in part" or "torn"."""
        writing, self._writing = self._writing, []
        self.fails_next, self.failed = None, False
        if not writing:
            return ""
        kept = random.randint(0, len(writing))
        for write in writing[:kept]:
            self._apply(write)
        if kept == len(writing):
            return "kept"
        if random.random() < 0.5:
            self.torn += 1
            return "torn"
        return "in part" if kept else "lost"

    def _apply(self, write: Write) -> bool:
        if write.entries:  # first, because entries that do not join must prevent the whole write
            self._replace(write.entries)
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if (chunk := write.chunk) is not None:
            if chunk.offset == 0:
                self.incoming, self.incoming_data = chunk.meta, bytearray()
            if self.incoming != chunk.meta or len(self.incoming_data) != chunk.offset:
                raise InternalError(f"a chunk at {chunk.offset} does not continue the incoming snapshot")
            self.incoming_data += chunk.data
        if write.snapshot is not None:
            meta, data, first_index = write.snapshot
            if self.snapshot is None or meta.index > self.snapshot.index:
                self.snapshot, self.snapshot_data = meta, data
                self._drop_before(first_index)
        return write.install is None or self._install(write.install)

    def _replace(self, entries: Sequence[LogEntry]) -> None:
        first = entries[0].index
        start = self.entries[0].index if self.entries else first
        end = self.last_index
        if first > end + 1:
            raise InternalError(f"entry {first} does not join the stored log, which ends at {end}")
        del self.entries[max(0, first - start) :]
        self.entries += entries

    def _drop_before(self, index: int) -> None:
        if self.entries:
            del self.entries[: max(0, index - self.entries[0].index)]

    def _install(self, meta: SnapshotMeta) -> bool:
        data = bytes(self.incoming_data)
        whole = self.incoming == meta and len(data) == meta.size and checksum(data) == meta.checksum
        self.incoming, self.incoming_data = None, bytearray()
        if whole:
            self.snapshot, self.snapshot_data = meta, data
            self.entries = []
        return whole

    # ---------------------------------------------------------------- the protocol's blocking form

    def save(
        self,
        *,
        hard_state: HardState | None = None,
        entries: Sequence[LogEntry] = (),
        chunk: SnapshotChunk | None = None,
        install: SnapshotMeta | None = None,
    ) -> bool:
        write = Write(hard_state, entries, chunk, install)
        self.begin(write)
        return self.finish(write)

    def settle(self) -> None:
        """Do nothing: every write is complete."""

    def draft_snapshot(self, offset: int, data: bytes) -> None:
        if offset == 0:
            self._draft = b""
        if offset != len(self._draft):
            raise InternalError(f"a part at byte {offset} does not join the {len(self._draft)} bytes of the draft")
        self._draft += data

    def write_snapshot(self, meta: SnapshotMeta, *, first_index: int) -> None:
        write = Write(snapshot=(meta, self._draft, first_index))
        self.begin(write)
        self.finish(write)

    def close(self) -> None:
        """Do nothing: there are no files."""
