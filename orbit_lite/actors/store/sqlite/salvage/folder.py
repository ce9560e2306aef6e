"""Salvages the records of a damaged data folder into a temporary folder."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.actors.store.rules import Head
from orbit_lite.actors.store.sqlite.opening import ASIDE, FILE
from orbit_lite.actors.store.sqlite.salvage.copying import Copy, head_in
from orbit_lite.actors.store.sqlite.salvage.losses import Losses
from orbit_lite.actors.store.sqlite.salvage.pages import PageFile
from orbit_lite.actors.store.sqlite.salvage.raft_log import SalvagedLog, salvage_log
from orbit_lite.actors.store.sqlite.salvage.replaying import Replay
from orbit_lite.actors.store.sqlite.tables import APPLICATION, VERSION, SavedHead, SqliteTables
from orbit_lite.errors import ConfigurationError, IoError
from orbit_lite.model import LiteCommand
from orbit_lite.model.formats import check_format


@dataclass(frozen=True)
class Salvaged:
    """The result of salvaging a data folder.

    Attributes:
        path: A new records file with all data that could be read.
        losses: Descriptions of the losses for which it is unknown which actors they affect.
        damaged: The actors that are missing from the new file, or may be wrong or incomplete in it, each with the
            reason.
        undecided: How many log entries were left out, because the folder does not show that Raft has committed them.
        is_in_database: Whether the cluster has moved its records to PostgreSQL.
    """

    path: Path
    losses: list[str]
    damaged: dict[str, str]
    undecided: int
    is_in_database: bool


def salvage(log_folder: Path, records_folder: Path, scratch: Path) -> Salvaged:
    """Rescue the readable records of a damaged store, by copying them into a new file in the folder `scratch`.

    No node may use `log_folder` or `records_folder` meanwhile.

    Raises:
        OSError: A folder cannot be read.
        IoError: `scratch` is full.
        ConfigurationError: There is nothing to salvage, or the store has a newer format.
    """
    log = salvage_log(log_folder)
    if log.store_id is None and not log.entries and not any(records_folder.glob(f"{FILE}*")):
        raise ConfigurationError(f"{log_folder}: there is no store, or nothing of it can be read")
    try:
        with _best_file(records_folder, log) as (file, saved):
            result = _rebuild(file, saved, log, scratch / "records.db")
        is_same_log = saved is None or saved.owner == log.store_id
        has_all_entries = not log.problem and not any(_gaps(log, 0))
        if (result.losses or result.damaged) and has_all_entries and is_same_log and _index(saved) <= log.last:
            result.path.unlink()
            return _rebuild(None, None, log, scratch / "replayed.db")
    except sqlite3.Error as error:
        raise IoError(f"{scratch} cannot take a copy of the records: {error}. TMPDIR names another folder") from error
    return result


def _index(saved: SavedHead | None) -> int:
    return 0 if saved is None else saved.head.index


@contextmanager
def _best_file(folder: Path, log: SalvagedLog) -> Iterator[tuple[PageFile | None, SavedHead | None]]:
    """Open the best records file to salvage, and yield it with its metadata.

    The folder may have two: the current file, and a previous file that a node has renamed because it was damaged.
    Usually the current file is chosen. The renamed file is chosen if the log lacks entries that the current file needs
    to catch up, and the renamed file is more up to date.
    """
    with ExitStack() as opened:
        files = [_open(folder / name, opened) for name in (FILE, ASIDE) if any(folder.glob(f"{name}*"))]
        if not files:
            yield None, None
            return
        file, saved = files[0]
        aside, aside_saved = files[-1]
        if not log.entries or any(_gaps(log, _index(saved))):
            is_ours = aside_saved is None or aside_saved.owner == log.store_id or not log.entries
            if is_ours and (_index(aside_saved) > _index(saved) or not (folder / FILE).exists() or _is_new(saved)):
                file, saved = aside, aside_saved
        yield file, saved


def _is_new(saved: SavedHead | None) -> bool:
    return saved is not None and not saved.head.index


def _open(path: Path, opened: ExitStack) -> tuple[PageFile, SavedHead | None]:
    """Open a records file, and return it with its metadata.

    Its -wal file is ignored if the two files do not belong together, as when they were copied at different times.
    """
    file = opened.enter_context(closing(PageFile(path)))
    if file.application == APPLICATION:
        check_format(str(path), max(file.version, 1), VERSION)
    saved = head_in(file)
    alone = opened.enter_context(closing(PageFile(path, with_wal=False)))
    saved_alone = head_in(alone)
    if saved is not None and saved_alone is not None and not saved.may_follow(saved_alone.head.index):
        return alone, saved_alone
    return file, saved


def _rebuild(file: PageFile | None, saved: SavedHead | None, log: SalvagedLog, path: Path) -> Salvaged:
    losses = Losses()
    with closing(SqliteTables.create(path, "")) as tables:
        head = Head()
        if file is not None:
            head = Copy(file, None if saved is None else saved.head, tables, losses).run()
        replay = Replay(tables, head, losses)
        if file is not None and saved is None:
            losses.general.append("the head of the records cannot be read, so nobody knows whether they are complete")
            replay.skip()
        undecided = 0
        if saved is not None and saved.head.index and log.store_id not in (None, saved.owner):
            losses.general.append("the log belongs to other records, so the changes that only a log has are missing")
        else:
            undecided = _apply_log(replay, log, losses)
        replay.write()
        damaged = dict.fromkeys(losses.states, "its state is not what was written") | losses.actors
        for actor, name in _owners(tables, losses.spaces):
            damaged.setdefault(actor, f"some rows of its collection {name!r} cannot be read")
    return Salvaged(path, losses.general, damaged, undecided, bool(replay.head.moved_to))


def _apply_log(replay: Replay, log: SalvagedLog, losses: Losses) -> int:
    """Apply the committed log entries that are newer than the salvaged records.

    Return how many further entries were left out, because they are not known to be committed.
    """
    applied = replay.head.index
    gaps = list(_gaps(log, applied))
    for gap in gaps:
        which = f"entry {gap[0]}" if len(gap) == 1 else f"entries {gap[0]} to {gap[-1]}"
        losses.general.append(f"neither the records nor the log have {which}: any actor may be missing or outdated")
    if log.problem or applied > log.last:
        problem = log.problem or "it is older than the records"
        end = max(applied, log.last)
        losses.general.append(f"changes after entry {end} may be missing, since the log is not whole: {problem}")
    undecided = 0
    for index, entry in log.entries.items():
        command = entry.command
        if index <= applied or not isinstance(command, LiteCommand) or command.kind != ACTORS:
            continue
        if index > log.committed:
            undecided += 1
            continue
        if gaps and gaps[0].start < index:
            replay.skip()
        replay.take(index, command.data)
    return undecided


def _gaps(log: SalvagedLog, applied: int) -> Iterator[range]:
    """Yield the ranges of log indexes after `applied` whose entries are missing from the salvaged log.

    Missing entries that are known not to have changed any actor's record are left out.
    """
    needed = log.needed.get(ACTORS, 0)
    for first, last in ((applied + 1, needed), (max(applied, log.snapshot_index) + 1, log.last)):
        expected = first
        for index in [*(index for index in log.entries if first <= index <= last), last + 1]:
            if index > expected:
                yield range(expected, index)
            expected = index + 1


def _owners(tables: SqliteTables, space_ids: set[bytes]) -> Iterator[tuple[str, str]]:
    """Look up row spaces (named groups of an actor's rows) by id, and yield (actor, name) for each space found."""
    for actor, spaces in tables.all_spaces() if space_ids else ():
        yield from ((actor, name) for name, space in spaces.items() if space.id in space_ids)
