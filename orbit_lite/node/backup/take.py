"""Takes a backup of a running or a stopped node, with the cluster's keys if they are wanted."""

from __future__ import annotations

import asyncio
import errno
import glob
import os
import stat
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import ExitStack, aclosing, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path
from typing import IO

from orbit_lite._base.background import create_task
from orbit_lite._base.files import as_io_error, free_bytes, replacing
from orbit_lite._base.system.files import take_lock
from orbit_lite._base.text import megabytes
from orbit_lite.actors.store.data_dir import CLUSTER_FILE
from orbit_lite.actors.store.folder import check_data_dir
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.errors import ConfigurationError, ConnectError, OrbitError, TimeoutError
from orbit_lite.node.backup.keys import Keys
from orbit_lite.node.backup.passage import Passage
from orbit_lite.node.backup.past import Past, whole_store
from orbit_lite.node.backup.verify import Checked
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.node.services.remote import Remote
from orbit_lite.raft.pieces import size_of
from orbit_lite.raft.replica import parts_of
from orbit_lite.raft.streams import consume_in_thread
from orbit_lite.raft.transfer import in_thread
from orbit_lite.rpc import Channel
from orbit_lite.security.cluster_file import write_private
from orbit_lite.security.tokens import fingerprint
from orbit_lite.services import RaftAdminClient
from orbit_lite.storage import BackupReport, SqliteLogStore, describe
from orbit_lite.storage.backup import (
    Progress,
    entry_parts,
    header_part,
    plan_backup,
    sealed,
    state_parts,
    states_for_backup,
)
from orbit_proto.orbit import lite

#: Seconds in which a node must have checked its state, before it sends anything; and for the whole transfer.
_PREPARATION, _TRANSFER = 3600.0, 86_400.0

_ADVICE = (
    "Back up a running node. If the cluster is down, run `orbit-lite raft inspect --data-dir DIR` for each voter: "
    "{voters}. Take the one whose line `last` has the highest term, and then the highest entry, usually the node that "
    "led last; this store has entry {index} of term {term}. If that one is refused too, add --all for the node with "
    "the newest log. If you have compared a majority of the voters, that backup has every acknowledged write. It may "
    "also have others"
)


@dataclass(frozen=True, slots=True)
class KeyPlace:
    """Where a backup saves the cluster's keys.

    They go into `file` if that is set, and else into the backup if there is a passphrase. Otherwise they are not saved.
    """

    file: Path | None = None
    passphrase: str | None = field(default=None, repr=False)

    @property
    def is_wanted(self) -> bool:
        return self.file is not None or self.passphrase is not None


@contextmanager
def backup_file(path: Path) -> Iterator[IO[bytes]]:
    """Open a temporary file for a backup, and rename it to `path` when the `with` block succeeds. Raises IoError.

    Earlier backups to the same path may have been killed, and left their temporary files. Those are deleted first.
    """
    with as_io_error(path):
        target = path.resolve()
        for draft in target.parent.glob(f"{glob.escape(target.name)}.{'[0-9a-f]' * 8}.new"):
            with suppress(OSError):  # it is in use, or somebody else's
                if stat.S_ISREG(draft.lstat().st_mode):
                    with draft.open("rb") as leftover:
                        take_lock(leftover.fileno())
                    draft.unlink()
        with replacing(path) as file:
            with suppress(OSError):  # without locks, no draft is deleted
                take_lock(file.fileno())
            yield file


async def download(node: Remote, out: IO[bytes], place: KeyPlace, progress: Progress) -> Checked:
    """Download a backup from a running node into `out`, and check it. Raises OrbitError or OSError.

    A backup is valid only if it ends with its hash, and that hash is written only after the check. Once the node has
    begun to send, the download fails if no data arrives for `node.timeout` seconds.
    """
    passage = Passage(out.write)
    async with node.connect() as channel:
        client = RaftAdminClient(channel)
        await client.status()  # so that a node that hangs is not taken for one that prepares

        async def pass_on() -> AsyncGenerator[bytes, None]:
            async with aclosing(_receive(client, node.timeout, progress)) as chunks:
                async for chunk in chunks:
                    if not passage.size:
                        _check_room(out, chunk.size)
                    yield passage.add(chunk.data)
                    progress("receiving", passage.size, chunk.size)

        async with aclosing(pass_on()) as written:
            report, past = await consume_in_thread(written, passage.check)
        keys = None
        if past.certificates.newest and place.is_wanted:
            keys = await _fetch_keys(node, channel, report, past.certificates)
    return await in_thread(lambda: _finish(passage, report, past, keys, place))


async def _receive(
    client: RaftAdminClient, timeout: float, progress: Progress
) -> AsyncGenerator[lite.BackupChunk, None]:
    waiting = create_task(_count_seconds(progress))
    try:
        async with aclosing(client._backup_chunks(_TRANSFER)) as chunks:
            patience = _PREPARATION
            while True:
                async with asyncio.timeout(patience):
                    chunk = await anext(chunks, None)
                if chunk is None:
                    return
                waiting.cancel()
                patience = timeout
                yield chunk
    except asyncio.TimeoutError as error:  # noqa: UP041  # the name is that of our own error here
        raise TimeoutError("the node has stopped sending the backup") from error
    finally:
        waiting.cancel()


def _check_room(out: IO[bytes], size: int) -> None:
    """Raise OSError if `out` is a file whose disk has no room for `size` bytes.

    The check comes before the writing because a node may use the same disk, which the backup must not fill.
    """
    if isinstance(out.name, str) and os.path.isfile(out.name):
        free = free_bytes(Path(out.name).parent)
        if free < size:
            raise OSError(
                errno.ENOSPC, f"the backup needs {megabytes(size)}, and the disk has room for {megabytes(free)}"
            )


async def _count_seconds(progress: Progress) -> None:
    began = time.monotonic()
    while True:
        await asyncio.sleep(1.0)
        progress(f"the node checks its state, {time.monotonic() - began:.0f} s")


async def _fetch_keys(node: Remote, channel: Channel, report: BackupReport, record: SecurityRecord) -> Keys:
    """Download the key of the cluster's current CA, from this node or else from another member."""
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


def copy_store(data_dir: Path, out: IO[bytes], place: KeyPlace, *, everything: bool, progress: Progress) -> Checked:
    """Write a backup of a stopped node's data directory to `out`, and check the backup while it is written.

    Args:
        everything: Whether to include Raft log entries that may be uncommitted. Without it, a command among
            them raises ConfigurationError.
    """
    log = whole_store(data_dir)
    before = describe(log)
    if log != data_dir:
        check_data_dir(data_dir, is_joining=False)
    passage = Passage(out.write)
    with SqliteLogStore.open(log, create=False) as store, ExitStack() as stack:
        machines = {}
        if (folder := data_dir / ACTORS).is_dir():  # the node has records of actors
            machines[ACTORS] = stack.enter_context(closing(RecordsMachine(folder, owner=store.store_id)))
        states = states_for_backup(store, before.snapshot, machines)
        through = before.last_index if everything else None
        report, entries = plan_backup(store, through=through, states=states, machines=machines, advice=_ADVICE)
        snapshot = () if report.snapshot is None else parts_of(store, report.snapshot)
        size = sum(map(len, entry_parts(entries))) + sum(size_of(pieces) for _, pieces in states.values())
        size += 0 if report.snapshot is None else report.snapshot.size
        _check_room(out, size)

        def pass_on() -> Iterator[bytes]:
            for part in sealed(chain([header_part(report)], snapshot, entry_parts(entries), state_parts(states))):
                yield passage.add(part)
                progress("writing", passage.size, max(size, passage.size))

        checked, past = passage.check(pass_on())
    keys = None
    if past.certificates.newest and place.is_wanted:
        keys = Keys.of_node(data_dir / CLUSTER_FILE)
        if keys is None:
            raise ConfigurationError(f"{data_dir} has no keys: back up a voter")
    taken = _finish(passage, checked, past, keys, place)
    return replace(taken, left_out=range(checked.through + 1, before.last_index + 1))


def _finish(passage: Passage, report: BackupReport, past: Past, keys: Keys | None, place: KeyPlace) -> Checked:
    """Write the cluster's keys to their file or into the backup, and complete the backup with its hash."""
    if keys is not None and place.file is not None:
        write_private(place.file, keys.dump(place.passphrase), follows=True)
    passage.finish(keys.dump(place.passphrase) if keys is not None and place.file is None else "")
    where = "" if keys is None else f"in {place.file or 'the backup'}"
    return Checked(report, bool(past.certificates.newest), where, size=passage.size)
