"""Copies the intact rows of a records file into new tables, and notes what is missing.

    what            is checked by
    a record        its checksum. Its actor's name has none, so the table and its index must agree on that.
    all records     their number in the head; the index names those that are missing
    a space         the checksum of its actor's list of spaces, and the number of its rows
    a row           its checksum
    a call          its checksum, unless a release up to 0.3.0 wrote it; and its columns and index, which repeat parts

Kept answers are left out, since no export has them.
"""

from __future__ import annotations

from binascii import crc32
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import NoneType
from typing import Final

from orbit_lite.actors.store.layers import OVERHEAD, Recent, StoredCall, StoredSpace
from orbit_lite.actors.store.rows import unpack_spaces
from orbit_lite.actors.store.rules import Head
from orbit_lite.actors.store.sqlite.rows import checked
from orbit_lite.actors.store.sqlite.salvage.losses import Losses
from orbit_lite.actors.store.sqlite.salvage.pages import PageFile
from orbit_lite.actors.store.sqlite.tables import SavedHead, SqliteTables, checked_call, checked_record, dump_head
from orbit_lite.actors.wire.records import call_from_proto
from orbit_lite.errors import OrbitError
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.storage.rows import Damaged

#: Bytes in memory after which rows are written.
_BATCH_BYTES: Final = 4 << 20
#: The types in a row of each table.
_HEAD: Final = (int, str, int)
_RECORD: Final = (int, str, int, int, (bytes, NoneType), int)
_PACKED: Final = (str, bytes, int)
_ROW: Final = (int, bytes, bytes, int, bytes)
_CALL: Final = (int, str, str, int, bytes)
#: Above any actor's text.
_LAST_ACTOR: Final = "\U0010ffff"


def head_in(file: PageFile) -> SavedHead | None:
    """Return the metadata row (the head) of a records file, or None if it is damaged."""
    for _, body, checksum in filter(None, file.all_rows("head", _HEAD)):
        with suppress(Damaged):
            return SavedHead.load(body, checksum)
    return None


class Copy:
    """Copies the intact content of a damaged records file into new tables, and notes in `losses` what is missing.

    Args:
        saved: The file's metadata, or None if that cannot be read.
    """

    def __init__(self, file: PageFile, saved: Head | None, tables: SqliteTables, losses: Losses) -> None:
        self._file = file
        self._saved = saved
        self._tables = tables
        self._losses = losses
        self._batch = Recent()
        self._versions: dict[str, int] = {}
        self._last_number = 0

    def run(self) -> Head:
        """Copy all intact content of the damaged file into the new tables, and return the metadata for those tables.

        Raises sqlite3.Error if writing the new tables fails.
        """
        self._copy_records()
        self._copy_calls()
        self._copy_outcomes()
        file = self._file
        has_whole_schema = all(row is not None for row in file.schema())
        if file.version != 1 or not has_whole_schema or "rows" in file.roots:
            self._copy_index_keys()
            self._copy_collections()
        self._write()
        return self._saved or Head(last_number=self._last_number)

    def _added(self, size: int) -> None:
        self._batch.size += OVERHEAD + size
        if self._batch.size >= _BATCH_BYTES:
            self._write()

    def _write(self) -> None:
        self._tables.write(self._batch, dump_head(Head(), ""), forget_before=0)
        self._batch = Recent()

    def _note(self, actor: str, problem: str) -> None:
        if _is_actor(actor):
            self._losses.actors.setdefault(actor, problem)

    # ------------------------------------------------------------ records

    def _copy_records(self) -> None:
        losses = self._losses
        names: dict[int, str] = {}
        for rowid, actor, epoch, version, state, checksum in filter(None, self._file.all_rows("records", _RECORD)):
            if not _is_actor(actor):
                continue
            if actor in self._versions:
                self._note(actor, "the file has two records of it")
                continue
            record = epoch, version, state
            try:
                checked_record(actor, *record, checksum)
            except Damaged:
                record = epoch, version, None
                losses.states.add(actor)
            names[rowid] = actor
            self._versions[actor] = version
            self._batch.records[actor] = record
            if version:
                self._batch.index_keys[actor] = b""
            self._added(len(state or b""))
        self._compare_records(names)

    def _compare_records(self, names: Mapping[int, str]) -> None:
        """Find the records that were lost in a damaged file, or whose actor's name is corrupt, and note them as losses.

        The copied records are compared with SQLite's index of the table, and with the number of records in the file's
        metadata.

        Args:
            names: The actor of each copied record, by rowid.
        """
        unlisted = set(self._versions)
        missing: dict[str, int] = {}
        has_whole_index = True
        for row in self._file.rows("sqlite_autoindex_records_1"):
            match row:
                case [str(actor), int()] if actor in unlisted:
                    unlisted.remove(actor)
                case [str(actor), int(rowid)] if actor not in self._versions:
                    missing[actor] = rowid
                case _:
                    has_whole_index = False
        renamed = {actor: names[rowid] for actor, rowid in missing.items() if names.get(rowid) in unlisted}
        for listed, stored in renamed.items():
            for actor in (listed, stored):
                self._note(actor, "the name in its record or in the index is damaged")
        count = sum(version > 0 for version in self._versions.values())
        if self._saved is not None and count == self._saved.records and not self._losses.states:
            return
        for actor in missing:
            self._note(actor, "its record cannot be read")
        is_explained = has_whole_index and not unlisted - set(renamed.values())
        if self._saved is None or (count != self._saved.records and not (is_explained and self._has_named_losses)):
            self._losses.lacks_records = True
            if self._saved is not None:
                self._losses.general.append(
                    f"the records of {count:,} actors can be read, and {self._saved.records:,} were written"
                )

    @property
    def _has_named_losses(self) -> bool:
        return bool(self._losses.actors or self._losses.states)

    def _copy_outcomes(self) -> None:
        for row in self._file.rows("results"):
            match row:
                case [int(span), str(transaction), "", int(entry), str() | None as result]:
                    self._batch.results[transaction, ""] = span, entry, result
                    self._added(len(result or ""))
                case None:
                    self._losses.lacks_outcomes = True

    # ------------------------------------------------------------ scheduled calls

    def _copy_calls(self) -> None:
        listed = set[tuple[str, str]]()
        has_whole_index = True
        for row in self._file.rows("sqlite_autoindex_calls_1"):
            match row:
                case [str(actor), str(name), int()]:
                    listed.add((actor, name))
                case _:
                    has_whole_index = False
        copied = set[tuple[str, str]]()
        for number, actor, name, at_ms, data in filter(None, self._file.all_rows("calls", _CALL)):
            stored = _intact_call(number, actor, name, at_ms, data)
            if stored is None or (actor, name) in copied:
                self._note(actor, f"its scheduled call {name!r} is damaged")
                continue
            copied.add((actor, name))
            self._last_number = max(self._last_number, number)
            self._batch.calls[number] = stored
            self._added(len(data))
        unlisted_names = {name for _, name in copied - listed}
        is_complete = self._saved is not None and len(copied) == self._saved.calls
        for actor, name in sorted(listed - copied):
            if not is_complete or name in unlisted_names:
                self._note(actor, f"its scheduled call {name!r} cannot be read")
        missing_names = {name for _, name in listed - copied}
        for actor, name in sorted(copied - listed):
            if name in missing_names:
                self._note(actor, f"its scheduled call {name!r} may be another actor's")
        if self._saved is not None and not is_complete and not (has_whole_index and len(listed) == self._saved.calls):
            self._losses.general.append(
                f"{len(copied):,} scheduled calls can be read, and {self._saved.calls:,} were written"
            )
            for actor in self._versions:
                self._note(actor, "it may lack scheduled calls")

    # ------------------------------------------------------------ rows

    def _copy_index_keys(self) -> None:
        for row in self._file.rows("index_keys"):
            match row:
                case [str(actor), bytes(packed), checksum] if checksum == _checksum_of(actor, packed):
                    self._batch.index_keys[actor] = packed
                    self._added(len(packed))
                case _:
                    self._losses.lacks_index_keys = True

    def _copy_collections(self) -> None:
        counts = self._copy_rows()
        owners = self._copy_spaces()
        spaces = {space.id: space for listed in owners.values() for space in listed.values()}
        lacking = self._spaces_with_lost_keys(spaces) if self._losses.lacks_rows else set()
        for space in spaces.values():
            if space.id in lacking if space.size is None else counts[space.id] != space.size:
                self._losses.spaces.add(space.id)

        gaps = list(self._gaps_in_spaces())
        if not gaps:
            return
        dropped = {row[0] for row in self._file.rows("garbage") if row}
        if not self._losses.lacks_rows and all(space_id in spaces or space_id in dropped for space_id in counts):
            self._losses.general.append("some lists of collections cannot be read; those collections have no rows")
            return
        for actor in self._versions.keys() - owners.keys():
            if any(after < actor < before for after, before in gaps):
                self._note(actor, "it may lack collections or runs")

    def _copy_rows(self) -> Counter[bytes]:
        """Copy the intact rows, and return how many were copied for each row space (named group of rows), by its id."""
        counts = Counter[bytes]()
        for row in self._file.all_rows("rows", _ROW):
            try:
                if row is None:
                    raise Damaged
                _, space_id, key, checksum, value = row
                checked(space_id + key, value, checksum)
            except Damaged:
                self._losses.lacks_rows = True
                continue
            self._batch.rows.setdefault(space_id, {})[key] = value
            counts[space_id] += 1
            self._added(len(key) + len(value))
        self._write()
        return counts

    def _spaces_with_lost_keys(self, spaces: Mapping[bytes, StoredSpace]) -> set[bytes]:
        """Return the ids of the row spaces (named groups of rows) that have lost rows.

        This checks only the spaces that store no count of their rows. A row counts as lost if SQLite's index of the
        table lists it, but it was not copied.
        """
        uncounted = {space_id for space_id, space in spaces.items() if space.size is None}
        lacking = set[bytes]()
        for row in self._file.rows("sqlite_autoindex_rows_1") if uncounted else ():
            match row:
                case [bytes(space_id), bytes(key), int()]:
                    is_live = space_id in uncounted and key >= spaces[space_id].floor
                    if is_live and self._tables.row(space_id, key) is None:
                        lacking.add(space_id)
                case _:
                    return uncounted
        return lacking

    def _copy_spaces(self) -> dict[str, dict[str, StoredSpace]]:
        """Copy the intact part of the table `spaces`, which lists each actor's row spaces (named groups of rows).

        Return the copied spaces, by actor and then by name.
        """
        owners = {}
        for actor, packed, checksum in filter(None, self._file.all_rows("spaces", _PACKED)):
            if checksum == _checksum_of(actor, packed):
                with suppress(ValueError, TypeError, AttributeError):  # a stray page of index keys has the same shape
                    owners[actor] = unpack_spaces(packed)
                    self._batch.spaces[actor] = owners[actor]
                    self._added(len(packed))
        return owners

    def _gaps_in_spaces(self) -> Iterator[tuple[str, str]]:
        """Yield a pair of actor names for each damaged stretch of the table `spaces`.

        That table lists each actor's groups of rows, and is sorted by actor. The pair names the last intact actor
        before the damage, and the first intact actor after it.
        """
        previous = ""
        has_gap = False
        for row in self._file.rows("spaces"):
            match row:
                case [str(actor), bytes(packed), checksum] if checksum == _checksum_of(actor, packed):
                    if has_gap:
                        yield previous, actor
                    previous = actor
                    has_gap = False
                case _:
                    has_gap = True
        if has_gap:
            yield previous, _LAST_ACTOR


def _checksum_of(actor: str, packed: bytes) -> int:
    return crc32(packed, crc32(actor.encode()))


def _is_actor(text: str) -> bool:
    try:
        actor_from_text(text)
    except OrbitError:
        return False
    return True


def _intact_call(number: int, actor: str, name: str, at_ms: int, data: bytes) -> StoredCall | None:
    try:
        _, call = checked_call(actor, data)
        call_from_proto(call)
    except (Damaged, OrbitError):
        return None
    is_intact = (call.number, call.name, call.at_ms) == (number, name, at_ms) and _is_actor(actor)
    return (actor, call) if is_intact else None
