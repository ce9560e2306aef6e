"""Backups of a running node."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from typing import Final

from orbit_lite._backup.file import begin_writing, states_for_backup
from orbit_lite.errors import OrbitError
from orbit_lite.raft import RaftConsensus, StateMachines
from orbit_lite.raft.driver import unix_ms
from orbit_lite.storage.files import as_store_failure

__all__ = ["backup"]

_PIECE: Final = 256 * 1024
#: Seconds for a follower to catch up. Without a leader, what the node has is better than no backup.
_CATCH_UP: Final = 3.0


async def backup(consensus: RaftConsensus, machines: StateMachines) -> AsyncGenerator[bytes, None]:
    """Yield the bytes of a backup of everything that the node has applied, in pieces.

    The backup goes to a temporary file first, so that a slow receiver does not block the store. That file is not beside
    the store, because the store's disk must not fill up. machines: the node's state machines.

    Raises StoreCorrupt, StoreFailed, and ConfigurationError when the store is empty.
    """
    with suppress(OrbitError):
        await consensus.read(_CATCH_UP)
    with tempfile.TemporaryFile() as file:
        with as_store_failure("the backup's temporary file"):
            async with consensus.hold_log() as snapshot:
                states = await asyncio.to_thread(states_for_backup, consensus.store, snapshot, machines)
                # Everything applied is durable and committed, but the store may not know that yet.
                through = consensus.applied_index or None
                begin = partial(
                    begin_writing, out=file, through=through, states=states, machines=machines, now_ms=unix_ms()
                )
                finish = await consensus.with_store(begin)
            await asyncio.to_thread(finish)
            file.seek(0)
        while piece := await asyncio.to_thread(file.read, _PIECE):
            yield piece
