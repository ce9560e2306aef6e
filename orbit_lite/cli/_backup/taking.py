"""Takes a backup of a running or a stopped node, with the cluster's keys if they are wanted."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING

from orbit_lite.cli._meter import Meter
from orbit_lite.cli.options import connected
from orbit_lite.errors import ConfigurationError, ConnectError, IoError, OrbitError, TimeoutError

if TYPE_CHECKING:
    from orbit_lite._backup.keys import Keys
    from orbit_lite.raft import LogStore, StateMachines
    from orbit_lite.rpc import Channel
    from orbit_lite.security import SecurityRecord
    from orbit_lite.storage import BackupReport

__all__ = ["KeyPlace", "Taken", "copy_store", "download"]

#: Seconds in which a node must have copied its state, before it sends anything; and for the whole transfer.
_PREPARATION, _TRANSFER = 3600.0, 86_400.0


@dataclass(frozen=True, slots=True)
class KeyPlace:
    """Where the keys go: into `file`; else into the backup, if there is a passphrase; else nowhere."""

    file: Path | None = None
    passphrase: str | None = field(default=None, repr=False)

    @property
    def is_wanted(self) -> bool:
        return self.file is not None or self.passphrase is not None


@dataclass(frozen=True, slots=True)
class Taken:
    """A backup. has_authority: its cluster has its own CA. left_out: entries that the store has, and it has not."""

    report: BackupReport
    has_authority: bool
    left_out: range = range(0)


async def download(channel: Channel, out: Path, place: KeyPlace, *, timeout: float, meter: Meter) -> Taken:
    """Write a checked backup of the node behind `channel`, or nothing. An existing file is replaced.

    timeout: seconds for which the node may be silent, once it has begun to send. Raises OrbitError.
    """
    from orbit_lite.services import RaftAdminClient

    client = RaftAdminClient(channel)
    with _writing(out) as file:
        await client.status(timeout=timeout)  # so that a node that hangs is not taken for one that copies
        async with aclosing(client.backup(timeout=_TRANSFER)) as pieces:
            waiting = asyncio.create_task(_count_seconds(meter))
            try:
                async with asyncio.timeout(_PREPARATION) as silence:
                    async for piece in pieces:
                        waiting.cancel()
                        file.write(piece)
                        meter("receiving", file.tell())
                        silence.reschedule(asyncio.get_running_loop().time() + timeout)
            except asyncio.TimeoutError as error:  # noqa: UP041  # the name is that of our own error here
                raise TimeoutError("the node has stopped sending the backup") from error
            finally:
                waiting.cancel()
        taken, record = await asyncio.to_thread(_check, file, meter)
        if place.is_wanted and taken.has_authority:
            await asyncio.to_thread(_keep, await _fetch_keys(channel, taken.report, record, timeout), file, place)
    return taken


async def _count_seconds(meter: Meter) -> None:
    began = time.monotonic()
    while True:
        await asyncio.sleep(1.0)
        meter(f"the node copies its state, {time.monotonic() - began:.0f} s")


async def _fetch_keys(channel: Channel, report: BackupReport, record: SecurityRecord, timeout: float) -> Keys:
    """Return the current keys, from this node or else from a voter."""
    from orbit_lite._backup.keys import Keys
    from orbit_lite.security.enrolment import EnrolmentClient
    from orbit_lite.security.tokens import fingerprint

    roots = await EnrolmentClient(channel).roots()
    digest, problem = fingerprint(roots[-1]) if roots else record.newest, ""
    authority = await EnrolmentClient(channel).fetch_authority(digest)
    for member in report.configuration.members if report.configuration else ():
        if authority is None and member.address:
            try:
                async with connected(member.address, timeout) as other:
                    authority = await EnrolmentClient(other).fetch_authority(digest)
            except OrbitError as error:
                problem = f": {error}"
    if authority is None:
        raise ConnectError(f"no node that answers has the key of the cluster's CA{problem}")
    return Keys(authority, roots, record._realm)


def copy_store(data_dir: Path, out: Path, place: KeyPlace, *, everything: bool, meter: Meter) -> Taken:
    """Write a checked backup of a stopped node, or nothing. everything: include entries that may be uncommitted."""
    from orbit_lite._backup.file import begin_writing, states_for_backup
    from orbit_lite._backup.keys import Keys
    from orbit_lite.node.settings.node_config import CLUSTER_FILE, raft_directory
    from orbit_lite.storage import SqliteLogStore, describe

    before = describe(raft_directory(data_dir))
    if before.configuration is not None and len(before.configuration.members) == 1:
        everything = True  # what a lone node has written is committed, though a crash keeps it from noting that
    with (
        SqliteLogStore.open(raft_directory(data_dir), create=False) as store,
        _records(data_dir, store) as machines,
        _writing(out) as file,
    ):
        states = {
            name: (index, _metered(pieces, lambda: meter("writing", file.tell())))
            for name, (index, pieces) in states_for_backup(store, before.snapshot, machines).items()
        }
        begin_writing(
            store, file, through=before.last_index if everything else None, states=states, machines=machines
        )()
        taken, _ = _check(file, meter)
        if place.is_wanted and taken.has_authority:
            if (keys := Keys.of_node(data_dir / CLUSTER_FILE)) is None:
                raise ConfigurationError(f"{data_dir} has no keys: back up a voter")
            _keep(keys, file, place)
    return Taken(taken.report, taken.has_authority, range(taken.report.through + 1, before.last_index + 1))


def _metered(pieces: Iterator[bytes], tell: Callable[[], None]) -> Iterator[bytes]:
    for piece in pieces:
        tell()
        yield piece


@contextmanager
def _records(data_dir: Path, store: LogStore) -> Iterator[StateMachines]:
    """Open the records of the node's actors, if it has any."""
    from orbit_lite._store.machine import ACTORS, RecordsMachine

    if not (folder := data_dir / ACTORS).is_dir():
        yield {}
        return
    records = RecordsMachine(folder, owner=store.store_id)
    try:
        yield {ACTORS: records}
    finally:
        records.close()


@contextmanager
def _writing(out: Path) -> Iterator[IO[bytes]]:
    from orbit_lite.storage.files import replacing

    try:
        with replacing(out) as file:
            yield file
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{out}: {error.strerror or error}") from error


def _check(file: IO[bytes], meter: Meter) -> tuple[Taken, SecurityRecord]:
    from orbit_lite._backup.file import Backup
    from orbit_lite._backup.restore import Past

    file.flush()
    with Backup(Path(file.name), meter) as backup:
        record = Past.of_backup(backup).certificates
        return Taken(backup.report, has_authority=bool(record.newest)), record


def _keep(keys: Keys, backup: IO[bytes], place: KeyPlace) -> None:
    from orbit_lite._backup.file import add_keys
    from orbit_lite.security.cluster_file import write_private

    if place.file is None:
        add_keys(Path(backup.name), keys.dump(place.passphrase))
    else:
        write_private(place.file, keys.dump(place.passphrase))
