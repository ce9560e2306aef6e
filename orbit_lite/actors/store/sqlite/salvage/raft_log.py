"""Reads the intact parts of a Raft log that no node has open, and changes nothing.

An entry counts as intact if its checksum matches, which covers the checksum of the entry before it. The log counts as
complete only if a node would accept it: its last state must match the high-water mark.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from orbit_lite.actors.store.sqlite.salvage.pages import PageFile
from orbit_lite.errors import ParseError
from orbit_lite.model import LogEntry
from orbit_lite.model.formats import check_format
from orbit_lite.raft.machines import large_machines_in
from orbit_lite.storage.database import APPLICATION, DATABASE, MARK, TAIL, VERSION
from orbit_lite.storage.mark import Mark, problem_with
from orbit_lite.storage.refounding import latest_configuration
from orbit_lite.storage.rows import CHAIN_START, Damaged, EntryRow, Held, State, checksum, load_entry, load_state
from orbit_lite.storage.tail import read_tail, unchecked_writes

#: The types in a row of each table.
_STATE: Final = (int, bytes, bytes)
_ENTRY: Final = (int, int, int, bytes, bytes)
_PIECE: Final = (int, int, bytes, bytes)


@dataclass
class SalvagedLog:
    """The parts of a possibly damaged Raft log that could still be read.

    Attributes:
        store_id: The id of the store, or None if it is unknown.
        entries: The intact entries, by index.
        last: The last index that is known to have been written.
        committed: The last index that is known to be committed. If the cluster has only one voter, that is `last`.
        snapshot_index: The last index that the snapshot covers; 0 without a readable snapshot.
        needed: Maps the name of each `LargeStateMachine` (a state machine with its own file) to a log index. That is
            the index of the machine's last entry within the snapshot.
        problem: Why writes after `last` may be missing; empty if none are.
    """

    store_id: str | None = None
    entries: dict[int, LogEntry] = field(default_factory=dict)
    last: int = 0
    committed: int = 0
    snapshot_index: int = 0
    needed: Mapping[str, int] = field(default_factory=dict)
    problem: str = ""


def salvage_log(folder: Path) -> SalvagedLog:
    """Read what is intact of the Raft log in a folder. Any of its files may be missing.

    Raises:
        OSError: A file cannot be opened.
        ConfigurationError: The log has a newer format.
    """
    log = SalvagedLog()
    with closing(PageFile(folder / DATABASE)) as file:
        if file.application == APPLICATION:
            check_format(str(folder / DATABASE), max(file.version, 1), VERSION)
        bodies = [row[1] for row in file.all_rows("state", _STATE) if row and checksum(row[1]) == row[2]]
        rows: dict[int, EntryRow] = {}
        for row in filter(None, file.all_rows("entries", _ENTRY)):
            index, term, timestamp_ms, command, digest = row
            rows.setdefault(index, (index, term, timestamp_ms, command, digest))
        state = None
        if bodies:
            body, tail = read_tail(folder / TAIL, bodies[0])
            state = load_state(body)
            rows = {index: row for index, row in rows.items() if index <= state.last}
            rows |= {row[0]: row for row in tail}
            log.store_id = state.store_id.hex()
            log.last = state.last
            log.problem = _problem_with_mark(folder, state, body)
            if state.snapshot is not None:
                _read_snapshot(file, state.snapshot, log)
        else:
            log.problem = "its state cannot be read" if (folder / DATABASE).exists() else "it is gone"
    if log.problem:
        rows = {row[0]: row for row in _rows_past(folder, 0 if state is None else state.number)} | rows
    log.entries = _intact_entries(rows, state)
    log.last = max([log.last, *log.entries])
    log.committed = log.last
    if state is not None:
        meta = None if state.snapshot is None else state.snapshot.meta
        configuration = latest_configuration(meta, log.entries.values())
        if configuration is not None and len(configuration.voters) > 1:
            log.committed = min(log.last, max(state.hard_state.commit, 0 if meta is None else meta.index))
    return log


def _problem_with_mark(folder: Path, state: State, body: bytes) -> str:
    if not (folder / MARK).is_file():
        return "its mark is gone, so nobody knows whether it is complete"
    with closing(Mark(folder / MARK, is_writable=False)) as mark:
        return problem_with(mark, state.number, state.store_id, checksum(body)) or ""


def _read_snapshot(file: PageFile, held: Held, log: SalvagedLog) -> None:
    pieces = {
        at: data
        for number, at, data, digest in filter(None, file.all_rows("pieces", _PIECE))
        if number == held.number and at >= 0 and checksum(at.to_bytes(8), data) == digest
    }
    if sum(map(len, pieces.values())) == held.meta.size:
        with suppress(ParseError):
            log.needed = large_machines_in((pieces[at] for at in sorted(pieces)), held.meta.size)
            log.snapshot_index = held.meta.index


def _rows_past(folder: Path, number: int) -> Iterator[EntryRow]:
    """Yield the log entries of each write in the tail file whose write number is above `number`.

    The tail file holds recent writes that are not in the database yet. A lost write does not end the search: the
    entries of later writes are yielded, too.
    """
    for body, rows in unchecked_writes(folder / TAIL):
        with suppress(Damaged, TypeError):  # a damaged state may hold any type
            if load_state(body).number > number:
                yield from rows


def _intact_entries(rows: Mapping[int, EntryRow], state: State | None) -> dict[int, LogEntry]:
    digests = {0: CHAIN_START} | {index: row[4] for index, row in rows.items()}
    if state is not None:
        digests[state.base] = state.base_checksum
    entries = {}
    for index in sorted(rows):
        if index - 1 in digests:
            with suppress(Damaged):
                entries[index] = load_entry(rows[index], digests[index - 1])
    return entries
