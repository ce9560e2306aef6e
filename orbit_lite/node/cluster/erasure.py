"""Removes deleted data from a member's files: once a day, and when an operator takes a snapshot.

Deleted data stays in the log's entries, in rows that were only hidden, in kept answers, in SQLite's unused space and in
its -wal files. Removing it with each commit would slow the commits, so each member does it all at once, on its own.

An erasure waits while the member sends a copy, and a missed one follows about 20 minutes after the start. A retry of a
call whose result is erased gets an error, and does not run again.

Calls go on during an erasure, but over 64 MiB of changes meanwhile make it fail.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from orbit_lite._base.background import Tasks
from orbit_lite.actors.store.data_dir import NAME_FILE
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.errors import OrbitError
from orbit_lite.raft import RaftConsensus
from orbit_lite.raft.transfer import in_thread
from orbit_lite.storage import SqliteLogStore
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node")

#: The time of this file's last change is that of the last erasure.
_ERASED_FILE: Final = "erased"
#: Seconds from one erasure to the next. Each member draws its own, so that they do not all work at once.
_PERIOD: Final = 16 * 3600.0, 20 * 3600.0
#: Seconds between two checks of that file's age, and before a failed erasure is retried.
_LOOK, _RETRY = 60.0, 3600.0
#: Seconds between two entries that keep the clock of idle records running; see `RecordsMachine.advance_clock`.
_TICK: Final = 4.0
#: Seconds to commit such an entry, seconds to wait for others that still need the log, and seconds between attempts.
_STEP, _PATIENCE, _PAUSE = 3.0, 10.0, 0.25


@dataclass(eq=False, repr=False)
class Eraser:
    """Erases deleted data from one member's files, daily and on request.

    Attributes:
        _folder: the member's `data_dir`.
    """

    _folder: Path
    _consensus: RaftConsensus
    _store: SqliteLogStore
    _records: RecordsMachine
    _directory: DirectoryMachine
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _tasks: Tasks = field(default_factory=Tasks)

    def start(self) -> None:
        """Start the daily erasures. Call this once consensus runs."""
        self._tasks.spawn(self._run(), "erase deleted data")

    async def close(self) -> None:
        """Abort the running erasure, and stop the daily erasures."""
        self._records._stop_erasing()
        await self._tasks.cancel()

    async def erase_now(self) -> str:
        """Erase from this member's files all traces of the data that was deleted before this call.

        That includes the results of calls to deleted actors, which the cluster has saved to answer retries. The work
        goes on if the caller is cancelled.

        Returns:
            The reason why the erasure has failed, or "" on success.
        """
        problem = "the node stops, or has failed: see its log"

        async def erase() -> None:
            nonlocal problem
            problem = await self._erase(with_answers=True)

        await asyncio.wait([self._tasks.spawn(erase(), "erase deleted data now")])
        return problem

    async def _run(self) -> None:
        period = random.uniform(*_PERIOD)
        while True:
            await asyncio.sleep(_LOOK)
            if not self._records.applied_index or await asyncio.to_thread(self._age) < period:
                continue
            await self._expire_answers()
            if problem := await self._erase(with_answers=False):
                _log.warning("deleted data stays in %s, next try in an hour: %s", self._folder.absolute(), problem)
                await asyncio.sleep(_RETRY)
            else:
                await asyncio.to_thread(self._touch_erased_file)
                await asyncio.sleep(period)

    def _age(self) -> float:
        """Return the seconds since the last daily erasure, or since the node joined its cluster."""
        for name in (_ERASED_FILE, NAME_FILE):
            with suppress(OSError):
                return abs(time.time() - (self._folder / name).stat().st_mtime)
        return _PERIOD[1]

    def _touch_erased_file(self) -> None:
        with suppress(OSError):  # the next start then erases again
            (self._folder / _ERASED_FILE).touch()

    async def _expire_answers(self) -> None:
        """Wait until all call results that are saved at this moment have expired.

        The cluster saves the results of calls for a while, to answer retries. The clock by which they expire advances
        only when a log entry is written. So while the cluster is idle, this method writes entries that change nothing
        else.
        """
        records = self._records
        span = records.state.head.now_ms // SPAN_MS
        while records.state.oldest_span <= span:
            index = records.applied_index
            await asyncio.sleep(_TICK)
            if records.applied_index == index:
                with suppress(OrbitError):
                    await self._tick()

    async def _tick(self) -> None:
        """Commit a log entry that changes no record. When this returns, the node has applied all earlier entries."""
        entry = lite.RecordsEntry(now_ms=max(self._directory.now_ms, self._records.advance_clock()))
        await self._consensus.propose(ACTORS, bytes(entry), timeout=_STEP)

    async def _erase(self, *, with_answers: bool) -> str:
        async with self._lock:
            try:
                problems = [await self._drop_log()]
                problems.append(await self._consensus.with_store(lambda _: self._store._vacuum()))
                problems.append(await in_thread(lambda: self._records._erase(with_answers=with_answers)))
            except OrbitError as error:
                return error.message
        return "; ".join(filter(None, problems))

    async def _drop_log(self) -> str:
        """Remove all current entries from this node's Raft log, by taking a snapshot that covers them.

        Return "" on success, or else the reason why the entries could not be removed.
        """
        consensus, loop = self._consensus, asyncio.get_running_loop()
        if not self._records.applied_index:  # no actor has saved anything, and the members may be too old for a tick
            await consensus.take_snapshot()
            return ""
        try:
            await self._tick()
            index, deadline = consensus.applied_index, loop.time() + _PATIENCE
            while self._has_follower_before(index) and loop.time() < deadline:  # noqa: ASYNC110  (the core has no events)
                await asyncio.sleep(_PAUSE / 10)
            consensus.core.drop_through, deadline = index, loop.time() + _PATIENCE
            await consensus.take_snapshot()
            while self._store._first_index <= index:
                if loop.time() > deadline:
                    return "a backup, or a member that catches up, still needs the log"
                await asyncio.sleep(_PAUSE)
                await self._tick()  # only a snapshot with something new drops entries
                await consensus.take_snapshot()
        except OrbitError as error:
            await consensus.take_snapshot()
            return f"the log keeps its entries while the cluster takes no new one: {error.message}"
        return ""

    def _has_follower_before(self, index: int) -> bool:
        """Return whether a follower that has answered recently still lacks the log entry at `index`.

        If the log were compacted past that entry now, the follower could not catch up from the log. It would have to
        copy all actors' records from another member.
        """
        silence = self._consensus.core.config.election_timeout_min
        return any(one.match_index < index and one.silence < silence for one in self._consensus.status().followers)
