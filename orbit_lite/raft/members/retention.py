"""Keeps entries on disk for the members that lack them, so that they catch up without a copy of the whole state.

A snapshot removes entries from memory. An entry leaves the disk once every member has it, or once the log has outgrown
its limit. Each voter keeps the entries itself, because any voter may lead when the member is back. Only a leader sees
how far the others are, so each voter asks them now and then; members of every release answer that question.

The limit grows with the state. So the log outlasts a copy, unless the cluster writes more than its whole state
meanwhile: no member could keep up with that.

If the settings say how many entries trail a snapshot, more are kept only for a member that gets a copy.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, runtime_checkable

from orbit_lite.errors import OrbitError
from orbit_lite.model import LogEntry, NodeId
from orbit_lite.raft.core.errors import StoreCorrupt
from orbit_lite.raft.core.log import wire_bytes
from orbit_lite.raft.core.messages import SnapshotMeta
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.core.raft_config import RaftConfig
from orbit_lite.raft.core.state import KeptBatch
from orbit_lite.raft.ports import AskingTransport
from orbit_lite.raft.transfer import in_thread
from orbit_lite.raft.trust import check_founding

_log = logging.getLogger("orbit_lite.raft")

#: Bytes to which the log may grow, however small the state is.
_MIN_LIMIT: Final = 1 << 30
#: The log's largest share of the disk space that would be free without the log.
_MAX_SHARE: Final = 1 / 4
#: Most bytes of entries that are deleted in the transaction that saves a snapshot.
_MAX_DROPPED_AT_ONCE: Final = 32 << 20
#: Seconds between two rounds of asking the members for their positions. A round opens a connection to each member.
_INTERVAL: Final = 2.0
#: How many AppendEntries' worth of entries are read from the disk at a time.
_READ_AHEAD: Final = 4


class LogSpace(NamedTuple):
    """The disk space of the log.

    Attributes:
        used: the bytes that the log takes on disk.
        room: the bytes that would be free on that disk without the log.
    """

    used: int
    room: int


def limit_of(space: LogSpace, state_bytes: int) -> int:
    """Return the size in bytes up to which the log may grow in order to keep old entries for lagging members."""
    return min(max(_MIN_LIMIT, state_bytes), int(space.room * _MAX_SHARE))


@runtime_checkable
class KeepingStore(Protocol):
    """A LogStore that can keep entries on disk after a snapshot, although `load` no longer returns them."""

    @property
    def _first_index(self) -> int:
        """The index of the oldest entry on disk. Any thread may read this."""
        ...

    def write_snapshot(self, meta: SnapshotMeta, *, first_index: int) -> None: ...

    def _write_snapshot_keeping(self, meta: SnapshotMeta, *, first_index: int) -> None:
        """Replace the snapshot as `LogStore.write_snapshot` does, but leave the entries before `first_index` on disk.

        `load` no longer returns those entries. `_read_kept` can still read them, for members that lag behind.
        """
        ...

    def _read_kept(self, first: int, last: int, max_bytes: int) -> Sequence[LogEntry]:
        """Read log entries from disk, from index `first` up to index `last`. Any thread may call this.

        The result ends early if it would exceed `max_bytes`. The first two entries are always included, whatever their
        size.

        Raises:
            LookupError: the entries have been deleted.
            StoreCorrupt: the entries are damaged.
        """
        ...

    def _drop_kept(self, before: int) -> None:
        """Delete a small batch of the oldest entries on disk, but only entries whose index is below `before`.

        The batch is small so that other writes are not blocked for long. Call this repeatedly to delete more.
        """
        ...

    def _space(self) -> LogSpace:
        """Return the log's size on disk, and the disk space that is available to the log."""
        ...


@dataclass(slots=True)
class _Member:
    """What this node knows of another member's log."""

    #: An entry that the member has; later entries are kept. None if those were dropped, until the member answers again.
    has: int | None = 0
    #: The end of its log in its latest answer; None if it gave none in the last round.
    answer: int | None = None
    #: Whether the member answers, and is receiving a copy of the state or entries that are no longer in memory.
    is_catching_up: bool = False
    #: The index of the latest snapshot that the member is known to have received from this node.
    installed: int = 0


@dataclass(eq=False, repr=False)
class Retention:
    """Stores a node's snapshots, and decides when to delete the log entries that a snapshot covers from the disk.

    Such entries are kept for a while, so that lagging members can catch up from the log.

    Args:
        in_store_thread: runs a function in the store's thread.
        spawn: starts a task. If the task fails, the node fails.
        wake: makes the driver ask the core for new work.
        state_bytes: returns the total size of the files of all `LargeStateMachine`s, as far as it is known. It may
            block.
    """

    core: RaftCore
    store: KeepingStore
    transport: AskingTransport
    in_store_thread: Callable[[Callable[[], Any]], Awaitable[Any]]
    spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    wake: Callable[[], None]
    state_bytes: Callable[[], int]

    def __post_init__(self) -> None:
        config = self.core.config
        self._keeps_for_all = config.snapshot_trailing_entries is None and config.snapshot_trailing_bytes is None
        self._members: dict[NodeId, _Member] = {}
        self._readable_from = 0  # a damaged entry lies before this one
        self._is_asking = False
        self._is_trimming = False
        self._wants_answers = False
        self._batches: dict[NodeId, dict[int, KeptBatch]] = {}  # the latest read for a follower, by first index
        self._reading: set[NodeId] = set()

    async def write_snapshot(self, meta: SnapshotMeta, first_index: int) -> None:
        """Replace the store's snapshot with the newly written draft, and compact the log before `first_index`.

        Entries that lagging members still need stay on disk. A long log is deleted in steps, because writes wait.
        """
        store = self.store
        is_short = self.core.log.wire_bytes(0, first_index - 1) <= _MAX_DROPPED_AT_ONCE
        if self._first_needed(first_index) >= first_index and not self.keeps_entries() and is_short:
            await self.in_store_thread(partial(store.write_snapshot, meta, first_index=first_index))
        else:
            await self.in_store_thread(partial(store._write_snapshot_keeping, meta, first_index=first_index))
            await self._drop_some(first_index)

    def review(self) -> None:
        """Start to ask the members where their logs end, and to delete the old entries that no member needs any more.

        Call this after each snapshot.
        """
        self._wants_answers = True
        if not self._is_asking:
            self._is_asking = True
            self.spawn(self._ask_in_rounds())
        self._begin_trimming()

    # ------------------------------------------------------------ KeptEntries

    @property
    def first_index(self) -> int:
        """The index of the oldest entry that can still be read from the disk."""
        return max(self.store._first_index, self._readable_from)

    def batch(self, follower: NodeId, first: int) -> KeptBatch | None:
        """Return a follower's next batch of entries, from index `first` on, if it has been read from the disk.

        Otherwise start to read the batch in the background, and return None.
        """
        batch = self._batches.get(follower, {}).get(first)
        if batch is None and follower not in self._reading:
            self._reading.add(follower)
            self.spawn(self._read(follower, first))
        return batch

    async def _read(self, follower: NodeId, first: int) -> None:
        core = self.core
        last = min(core.log.base_index, first + _READ_AHEAD * core.config.max_append_entries - 1)
        read = partial(self.store._read_kept, first - 1, last, _READ_AHEAD * core.config.max_append_bytes)
        try:
            self._batches[follower] = _batches_of(await in_thread(read), core.config)
        except StoreCorrupt as error:  # this node itself does not need these entries
            _log.warning("members that lack entry %d get a copy of the state: %s", first, error)
            self._readable_from = max(self._readable_from, last + 1)
        except LookupError:
            pass  # they were dropped meanwhile, which `first_index` now tells
        self._reading.remove(follower)
        if core.leadership is not None:
            core.leadership.must_replicate = True
            self.wake()

    # ------------------------------------------------------------ who needs what

    def keeps_entries(self) -> bool:
        """Return whether the disk has entries that are no longer in memory."""
        return self.store._first_index < self.core.log.base_index

    def _follow_members(self) -> None:
        """Update the set of members for which this node keeps old log entries on disk, from the current configuration.

        Only a leader sends entries to other members, and only a voter can become the leader. So on a node that is not a
        voter, the set is empty.
        """
        core = self.core
        members = core.configuration.members if core.is_voter else ()
        others = [member.node_id for member in members if member.node_id != core.node_id]
        self._members = {node_id: self._members.get(node_id) or _Member() for node_id in others}
        if core.leadership is None:
            return
        for node_id, progress in core.leadership.progress.items():
            member = self._members.get(node_id)
            if member is not None and progress.installed > member.installed:
                member.installed = progress.installed
                member.has = progress.installed
                member.is_catching_up = True

    def _first_needed(self, first_index: int) -> int:
        """Return the index of the oldest entry to keep on disk, if the log in memory begins at `first_index`."""
        self._follow_members()
        needed = first_index
        for member in self._members.values():
            if member.has is None:
                continue
            if member.is_catching_up:
                needed = min(needed, member.has)
            elif self._keeps_for_all:
                needed = min(needed, max(member.has, self.core.drop_through + 1))
        return max(needed, self._readable_from)

    async def _ask_in_rounds(self) -> None:
        while self._wants_answers or self.keeps_entries():
            self._wants_answers = False
            self._follow_members()
            await asyncio.gather(*(self._ask(node_id, member) for node_id, member in self._members.items()))
            self._begin_trimming()
            await asyncio.sleep(_INTERVAL)
            self._batches.clear()
        self._is_asking = False

    async def _ask(self, node_id: NodeId, member: _Member) -> None:
        in_memory = self.core.log.base_index
        try:
            said = await self.transport.ask_who(node_id)
            check_founding(node_id, said.founding, self.core.configuration.founding)
        except OrbitError:
            said = None
        if said is None or said.position is None or said.node_id != str(node_id):
            member.answer = None
            member.is_catching_up = False
            return
        end = said.position[1]
        # A former leader's log may end in entries that the cluster has replaced. A log that moves has none.
        if end >= in_memory or member.answer not in (None, end):
            member.has = end
        elif member.has is None:
            member.has = 0
        member.answer = end
        is_replaying = end < in_memory and (self._keeps_for_all or member.is_catching_up)
        member.is_catching_up = bool(said.lacks) or is_replaying

    # ------------------------------------------------------------ dropping

    def _begin_trimming(self) -> None:
        if not self._is_trimming and self.keeps_entries():
            self._is_trimming = True
            self.spawn(self._trim())

    async def _trim(self) -> None:
        while await self._drop_some(self.core.first_index):
            pass
        self._is_trimming = False

    async def _drop_some(self, first_index: int) -> bool:
        """Delete some entries before `first_index` that no member needs, or that exceed the log's size limit.

        Return whether any entry was deleted.
        """
        store = self.store
        before = store._first_index
        if before >= first_index:
            return False
        needed = self._first_needed(first_index)
        if before < needed:
            await self.in_store_thread(partial(store._drop_kept, needed))
        elif await self.in_store_thread(self._is_over_limit):
            await self.in_store_thread(partial(store._drop_kept, first_index))
            self._give_up_members()
        return store._first_index > before

    def _is_over_limit(self) -> bool:
        space = self.store._space()
        if space.used <= limit_of(space, 0):  # no need to measure the state's files then
            return False
        return space.used > limit_of(space, self.state_bytes())

    def _give_up_members(self) -> None:
        """Stop keeping old log entries for each member that needs an entry which has already been deleted.

        Such a member cannot catch up from the log any more. It needs a full copy of the state, so later entries do not
        help it.
        """
        for node_id, member in self._members.items():
            if member.has is not None and member.has < self.store._first_index:
                if member.has and (self._keeps_for_all or member.is_catching_up):
                    _log.info("the log has reached its limit, and %s may need a copy of the state", node_id)
                member.has = None


def _batches_of(entries: Sequence[LogEntry], config: RaftConfig) -> dict[int, KeptBatch]:
    """Split entries into batches that each fit one AppendEntries, and return the batches by their first index.

    `entries[0]` is not put into any batch. It is needed only for its term, the `prev_log_term` of the first batch.
    """
    batches = {}
    start = 1
    while start < len(entries):
        size = wire_bytes(entries[start].command)
        end = start + 1
        while end < min(len(entries), start + config.max_append_entries):
            more = wire_bytes(entries[end].command)
            if size + more > config.max_append_bytes:
                break
            size += more
            end += 1
        batches[entries[start].index] = KeptBatch(entries[start - 1].term, tuple(entries[start:end]), size)
        start = end
    return batches
