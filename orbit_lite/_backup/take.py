"""Takes a backup of a running or a stopped node, with the cluster's keys if they are wanted."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, aclosing, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO

from orbit_lite._backup.file import Backup, Progress, add_keys, begin_writing, states_for_backup
from orbit_lite._backup.keys import Keys
from orbit_lite._backup.past import Past
from orbit_lite._backup.verify import Checked
from orbit_lite._files import as_io_error, replacing
from orbit_lite._store.machine import ACTORS, RecordsMachine
from orbit_lite.background import create_task
from orbit_lite.errors import ConfigurationError, ConnectError, OrbitError, TimeoutError
from orbit_lite.rpc import Channel
from orbit_lite.security import SecurityRecord
from orbit_lite.security.cluster_file import write_private
from orbit_lite.security.enrolment import EnrolmentClient
from orbit_lite.security.tokens import fingerprint
from orbit_lite.services import RaftAdminClient
from orbit_lite.services._remote import Remote
from orbit_lite.storage import BackupReport, SqliteLogStore, describe
from orbit_lite.storage._data_dir import CLUSTER_FILE, raft_directory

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


async def download(node: Remote, out: Path, place: KeyPlace, progress: Progress) -> Checked:
    """Write a checked backup of a running node, or nothing. An existing file is replaced.

    Once the node has begun to send, it may be silent for its timeout. Raises OrbitError.
    """
    async with node.connect() as channel:
        with as_io_error(out), replacing(out) as file:
            await _receive(RaftAdminClient(channel), file, node.timeout, progress)
            taken, record = await asyncio.to_thread(_check, file, place, progress)
            if taken.keys:
                await asyncio.to_thread(_keep, await _fetch_keys(node, channel, taken.report, record), file, place)
    return taken


async def _receive(client: RaftAdminClient, file: IO[bytes], timeout: float, progress: Progress) -> None:
    await client.status()  # so that a node that hangs is not taken for one that copies
    async with aclosing(client.backup(timeout=_TRANSFER)) as pieces:
        waiting = create_task(_count_seconds(progress))
        try:
            async with asyncio.timeout(_PREPARATION) as silence:
                async for piece in pieces:
                    waiting.cancel()
                    file.write(piece)
                    progress("receiving", file.tell())
                    silence.reschedule(asyncio.get_running_loop().time() + timeout)
        except asyncio.TimeoutError as error:  # noqa: UP041  # the name is that of our own error here
            raise TimeoutError("the node has stopped sending the backup") from error
        finally:
            waiting.cancel()


async def _count_seconds(progress: Progress) -> None:
    began = time.monotonic()
    while True:
        await asyncio.sleep(1.0)
        progress(f"the node copies its state, {time.monotonic() - began:.0f} s")


async def _fetch_keys(node: Remote, channel: Channel, report: BackupReport, record: SecurityRecord) -> Keys:
    """Return the current keys, from this node or else from a voter."""
    roots = await EnrolmentClient(channel).roots()
    digest, problem = fingerprint(roots[-1]) if roots else record.newest, ""
    authority = await EnrolmentClient(channel).fetch_authority(digest)
    for member in report.configuration.members if report.configuration else ():
        if authority is None and member.address:
            try:
                async with node.at(member.address).connect() as other:
                    authority = await EnrolmentClient(other).fetch_authority(digest)
            except OrbitError as error:
                problem = f": {error}"
    if authority is None:
        raise ConnectError(f"no node that answers has the key of the cluster's CA{problem}")
    return Keys(authority, roots, record._realm)


def copy_store(data_dir: Path, out: Path, place: KeyPlace, *, everything: bool, progress: Progress) -> Checked:
    """Write a checked backup of a stopped node, or nothing. everything: include entries that may be uncommitted."""
    before = describe(raft_directory(data_dir))
    if before.configuration is not None and len(before.configuration.members) == 1:
        everything = True  # what a lone node has written is committed, though a crash keeps it from noting that
    with SqliteLogStore.open(raft_directory(data_dir), create=False) as store, ExitStack() as stack:
        machines = {}
        if (folder := data_dir / ACTORS).is_dir():  # the node has records of actors
            machines[ACTORS] = stack.enter_context(closing(RecordsMachine(folder, owner=store.store_id)))
        stack.enter_context(as_io_error(out))
        file = stack.enter_context(replacing(out))
        states = {
            name: (index, _metered(pieces, lambda: progress("writing", file.tell())))
            for name, (index, pieces) in states_for_backup(store, before.snapshot, machines).items()
        }
        through = before.last_index if everything else None
        begin_writing(store, file, through=through, states=states, machines=machines)()
        taken, _ = _check(file, place, progress)
        if taken.keys:
            if (keys := Keys.of_node(data_dir / CLUSTER_FILE)) is None:
                raise ConfigurationError(f"{data_dir} has no keys: back up a voter")
            _keep(keys, file, place)
    return replace(taken, left_out=range(taken.report.through + 1, before.last_index + 1))


def _metered(pieces: Iterator[bytes], tell: Callable[[], None]) -> Iterator[bytes]:
    for piece in pieces:
        tell()
        yield piece


def _check(file: IO[bytes], place: KeyPlace, progress: Progress) -> tuple[Checked, SecurityRecord]:
    file.flush()
    with Backup(Path(file.name), progress) as backup:
        record = Past.of_backup(backup).certificates
    keys = f"in {place.file or 'the backup'}" if record.newest and place.is_wanted else ""
    return Checked(backup.report, bool(record.newest), keys), record


def _keep(keys: Keys, backup: IO[bytes], place: KeyPlace) -> None:
    if place.file is None:
        add_keys(Path(backup.name), keys.dump(place.passphrase))
    else:
        write_private(place.file, keys.dump(place.passphrase), follows=True)
