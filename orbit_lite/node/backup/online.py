"""Streams a full backup from a running node."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import chain
from typing import Final

from orbit_lite.errors import OrbitError
from orbit_lite.raft import LogStore, RaftConsensus, SnapshotMeta, StateMachines
from orbit_lite.raft.driver import unix_ms
from orbit_lite.raft.pieces import close, size_of
from orbit_lite.raft.replica import parts_of
from orbit_lite.raft.streams import unless_stalled
from orbit_lite.raft.transfer import in_thread
from orbit_lite.rpc import Unavailable
from orbit_lite.storage.backup import (
    States,
    entry_parts,
    header_part,
    plan_backup,
    sealed,
    state_parts,
    states_for_backup,
)
from orbit_lite.storage.raft_log import SqliteLogStore
from orbit_proto.orbit import lite

_PIECE: Final = 256 * 1024
#: A snapshot of up to these bytes is read at once. The log grows until a larger one has been sent.
_MAX_BUFFERED_SNAPSHOT = 16 << 20
#: Seconds for an election, and for a follower to catch up.
_CATCH_UP: Final = 15.0


def backup(consensus: RaftConsensus, machines: StateMachines) -> AsyncGenerator[lite.BackupChunk, None]:
    """Stream a backup of a running node, in chunks. It includes every write that was acknowledged before.

    The chunks are produced only as fast as the caller reads them, and the node writes no copy to its disk.

    Args:
        machines: The node's state machines.

    Raises:
        StoreCorrupt: The store is damaged.
        StoreFailed: The store cannot be read.
        Unavailable: The node reaches no majority, or lags, so it may lack acknowledged writes.
        TimeoutError: The caller has not read the next chunk for too long.
    """
    return unless_stalled(_chunks(consensus, machines))


async def _chunks(consensus: RaftConsensus, machines: StateMachines) -> AsyncGenerator[lite.BackupChunk, None]:
    try:
        await consensus.read(_CATCH_UP)
    except OrbitError as error:
        if not consensus.is_running:
            raise
        raise Unavailable(
            f"{consensus.node_id} may lack acknowledged writes: {error.message}. Back up another node. If the cluster "
            "has no majority, stop its nodes, and back up the one with the newest log, with --data-dir and --all"
        ) from error
    async with AsyncExitStack() as opened:
        hold = await opened.enter_async_context(AsyncExitStack())
        meta = await hold.enter_async_context(consensus.hold_log())

        def open_states() -> States:
            states = states_for_backup(consensus.store, meta, machines)
            for _, pieces in states.values():
                opened.callback(close, pieces)  # also if the receiver has left meanwhile
            return states

        states = await in_thread(open_states)
        for name in states:
            consensus._states.check_whole(name)
        # Everything applied is durable and committed, but the store may not know that yet.
        through = consensus.applied_index
        plan = partial(plan_backup, through=through, states=states, machines=machines, now_ms=unix_ms())
        if isinstance(consensus.store, SqliteLogStore):  # its writes can go on meanwhile
            report, entries = await in_thread(partial(plan, consensus.store))
        else:
            report, entries = await consensus.with_store(plan)
        snapshot: Iterable[bytes] = _snapshot_parts(consensus.store, report.snapshot)
        snapshot_bytes = 0 if report.snapshot is None else report.snapshot.size
        if snapshot_bytes <= _MAX_BUFFERED_SNAPSHOT:
            snapshot = await in_thread(partial(list, snapshot))
            await hold.aclose()
        header = header_part(report)
        log_bytes = len(header) + snapshot_bytes + await in_thread(lambda: sum(map(len, entry_parts(entries))))
        sizes = [size_of(pieces) for _, pieces in states.values()]
        size = log_bytes + sum(sizes) if all(sizes) else 0
        parts = sealed(chain([header], snapshot, entry_parts(entries), state_parts(states)))
        meter = opened.enter_context(consensus._states.meters.measure("sends", "a backup"))
        while data := await in_thread(partial(_gather, parts)):
            for start in range(0, len(data), _PIECE):
                piece = data[start : start + _PIECE]
                meter.advance(len(piece), size)
                yield lite.BackupChunk(data=piece, size=meter.total)
            if meter.done >= log_bytes:
                await hold.aclose()


def _snapshot_parts(store: LogStore, meta: SnapshotMeta | None) -> Iterator[bytes]:
    try:
        yield from () if meta is None else parts_of(store, meta)
    except LookupError as error:
        raise Unavailable("the node has fallen behind, and got the leader's snapshot: back up another one") from error


def _gather(parts: Iterator[bytes]) -> bytes:
    """Take the next byte strings of a backup from `parts`, and join them into one larger piece.

    Otherwise each small byte string would cost its own call to a thread, and its own gRPC message. Return empty bytes
    once `parts` is exhausted.
    """
    data = bytearray()
    for part in parts:
        data += part
        if len(data) >= _PIECE:
            break
    return bytes(data)
