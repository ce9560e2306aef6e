"""Opens saved actors without a running node: in a node's files, in a backup, or in PostgreSQL."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path

from orbit_lite._base.files import as_io_error, replacing
from orbit_lite.actors.admin.exporting import chunks_of
from orbit_lite.actors.store.data_dir import raft_directory
from orbit_lite.actors.store.dump import Snapshot, parts_of
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.actors.store.sqlite.salvage.folder import Salvaged, salvage
from orbit_lite.actors.store.sqlite.salvage.raft_log import salvage_log
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import AddressableReference, LiteCommand, LogEntry
from orbit_lite.node.backup.moments import Moment
from orbit_lite.raft.pieces import pieces_in
from orbit_lite.storage.backup import IN_DATABASE, Backup, Progress
from orbit_lite.storage.database import LOCK, STATES
from orbit_lite.storage.files import Lock

_OTHER_FOLDER = "TMPDIR names another folder"


@contextmanager
def in_data_dir(data_dir: Path) -> Iterator[Salvaged]:
    """Yield the records that can still be read from a stopped node's data folder. The folder is not changed."""
    log = raft_directory(data_dir)
    records = data_dir / ACTORS
    with as_io_error(tempfile.gettempdir(), _OTHER_FOLDER):
        temporary = tempfile.TemporaryDirectory(prefix="orbit-export-")
    with temporary:
        scratch = Path(temporary.name)
        with as_io_error(data_dir), ExitStack() as locked:
            if (log / LOCK).exists():
                locked.callback(Lock(log / LOCK, is_writable=False).release)
            if (log / STATES).exists():  # a restored store that has not started
                backup = locked.enter_context(Backup(log / STATES))
                if ACTORS in backup.report.machines:
                    records = scratch / ACTORS
                    with closing(RecordsMachine(records, owner=salvage_log(log).store_id or "")) as machine:
                        _restore_records(backup, machine, lambda *_: None)
            salvaged = salvage(log, records, scratch)
        if salvaged.is_in_database:
            raise ConfigurationError("this cluster has its actors in PostgreSQL: export them with --state URL")
        yield salvaged


def in_database(url: str) -> AbstractContextManager[Snapshot]:
    """Return a context manager that opens a snapshot of the records in PostgreSQL.

    Raises ConfigurationError if the URL is invalid, or the optional driver is not installed.
    """
    try:
        from orbit_lite.actors.store.postgres.address import Address  # noqa: PLC0415
        from orbit_lite.actors.store.postgres.connection import Connection  # noqa: PLC0415
        from orbit_lite.actors.store.postgres.schema import schema_of  # noqa: PLC0415
        from orbit_lite.actors.store.postgres.snapshot import reading  # noqa: PLC0415

        address = Address.parse(url, os.environ, only_reads=True)
    except ImportError as error:
        raise ConfigurationError('--state needs the driver: pip install "orbit-lite[postgres]"') from error
    except ValueError as error:
        raise ConfigurationError(f"--state must be {error}") from error
    schema = address.schema or schema_of("default")
    return reading(lambda: Connection(address, schema, lambda _: None, 60.0), schema)


@contextmanager
def scratch_file() -> Iterator[Path]:
    """Yield a path in a new temporary folder, for `export_moment`. Remove the folder afterwards."""
    with (
        as_io_error(tempfile.gettempdir(), _OTHER_FOLDER),
        tempfile.TemporaryDirectory(prefix="orbit-restore-") as folder,
    ):
        yield Path(folder, "actors.jsonl")


def export_moment(
    moment: Moment, types: Sequence[str], actors: Sequence[str], out: Path, progress: Progress
) -> list[AddressableReference]:
    """Write an export of actors from a backup, with the data that they had at one point in time.

    Args:
        out: the file to write; a path from `scratch_file`.

    Returns:
        The actors that were requested in `actors`, but are not in the backup.
    """
    backup = moment.backup
    with closing(RecordsMachine(out.parent / ACTORS)) as machine:
        if backup.report.is_in_database:
            raise ConfigurationError(IN_DATABASE)
        _restore_records(backup, machine, progress)
        for index, data in _unapplied(machine, backup.entries):
            machine.apply(index, data)
            progress(f"applying entry {index:,}")
        with machine._snapshot() as snapshot:
            for name in types:
                if next(parts_of(snapshot, [name]), None) is None:
                    raise ConfigurationError(f"no actor of type {name!r} was saved at {moment.text}")
            firsts = [next(parts_of(snapshot, (), [actor])) for actor in actors]
        with replacing(out) as file, closing(chunks_of(machine._snapshot(), types, actors)) as chunks:
            for chunk in chunks:
                file.write(chunk.data)
                progress("exporting", file.tell())
    return [part.actor for part in firsts if part.state is None and not part.calls]


def _restore_records(backup: Backup, machine: RecordsMachine, progress: Progress) -> None:
    for name, index in backup.report.machines.items():
        if name == ACTORS:
            machine.restore_pieces(index, pieces_in(backup.source))
        else:
            for _ in pieces_in(backup.source):
                progress("reading", backup.source.tell(), backup.size)


def _unapplied(machine: RecordsMachine, entries: Iterable[LogEntry]) -> Iterator[tuple[int, bytes]]:
    for entry in entries:
        command = entry.command
        if isinstance(command, LiteCommand) and command.kind == ACTORS and entry.index > machine.applied_index:
            yield entry.index, command.data
