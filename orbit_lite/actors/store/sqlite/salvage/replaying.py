"""Applies entries of the log to records that may be incomplete.

The rules take a commit only if it builds on the stored epoch and version. For a record that is lost, nobody can repeat
that decision. Such a commit is applied, since most are, and all its actors are listed as damaged.
"""

from __future__ import annotations

from typing import Final

from orbit_lite.actors.store.entry import StoredCommit, read_entry
from orbit_lite.actors.store.rules import Head, RecordsState
from orbit_lite.actors.store.sqlite.salvage.losses import Losses
from orbit_lite.actors.store.sqlite.tables import SqliteTables, dump_head
from orbit_lite.model.records import UNCLAIMED, Change
from orbit_proto.orbit import lite

#: Bytes in memory after which the changes are written.
_BATCH_BYTES: Final = 4 << 20


class Replay(RecordsState):
    """Applies log entries to the records that were salvaged from a damaged folder.

    It notes in `losses` which actors may be wrong afterwards. Its methods raise sqlite3.Error.
    """

    def __init__(self, tables: SqliteTables, head: Head, losses: Losses) -> None:
        super().__init__(tables, head)
        self._target = tables
        self._losses = losses
        self._first_index = head.index
        self._has_skipped = False

    def skip(self) -> None:
        """Record that the log has a gap before the next entry that will be applied."""
        self._has_skipped = True
        self._losses.lacks_records = True

    def take(self, index: int, data: bytes) -> None:
        """Decode and apply a log entry. Raises ParseError if a later release wrote the entry in an unknown format."""
        entry = read_entry(data)
        self.apply(index, entry)
        may_lack_parts = self._has_skipped or self._losses.lacks_rows
        if may_lack_parts and any(commit.parts for commit in entry.commits):
            self._losses.lacks_records = True
            self._losses.general.append(f"entry {index} ends a large commit whose first parts cannot be read")
        self.recent.size += len(data)
        if self.recent.weight >= _BATCH_BYTES:
            self.write()

    def write(self) -> None:
        """Write the changes that are still in memory to the tables."""
        self._target.write(self.take_recent(), dump_head(self.head, ""), forget_before=self.oldest_span)

    def _commit(self, commit: StoredCommit) -> lite.RefusedCommit | None:
        losses = self._losses
        unknown = [change for change in commit.changes if self._builds_on_lost(change)]
        for change in unknown:
            if change.epoch != UNCLAIMED:
                _, _, state = self.record(change.stored_actor) or (0, 0, None)
                self.recent.records[change.stored_actor] = change.epoch, change.read, state
        is_doubtful = (
            bool(unknown)
            or (losses.lacks_outcomes and bool(commit.transaction) and commit.begun < self._first_index)
            or (losses.lacks_index_keys and any(change.stored_keys for change in commit.changes))
        )
        for change in commit.changes:
            if is_doubtful:
                losses.actors.setdefault(change.stored_actor, "its last change builds on data that cannot be read")
            elif self._has_skipped and change.stored_calls:  # answers name calls by numbers, which count all before
                losses.actors.setdefault(change.stored_actor, "it is unknown which of its scheduled calls were made")
        refusal = super()._commit(commit)
        if refusal is None:
            for change in commit.changes:
                if change.version != change.read:
                    losses.states.discard(change.stored_actor)
        return refusal

    def _builds_on_lost(self, change: Change) -> bool:
        losses = self._losses
        actor = change.stored_actor
        epoch, version, _ = self.version_of(actor) or (0, 0, None)
        if actor in losses.actors or actor in losses.states:
            return (epoch, version) != (change.epoch, change.read)
        return losses.lacks_records and (epoch, version) < (change.epoch, change.read)
