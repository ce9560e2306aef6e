"""Files that others have open, names that Windows refuses, locks, and the syncs of macOS."""

import asyncio
import errno
import os
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from orbit_lite import OrbitNode
from orbit_lite._base.files import make_directory, replacing
from orbit_lite._base.system import files
from orbit_lite.cli.telling import Meter
from orbit_lite.node.backup import follower
from orbit_lite.node.backup.archive import Archive, ArchiveWriter, Batch
from orbit_lite.node.backup.take import KeyPlace
from orbit_lite.node.services.remote import Remote
from orbit_lite.raft import StoreLocked
from orbit_lite.rpc import Channel
from orbit_lite.security.cluster_file import write_private
from orbit_lite.storage.files import Lock

pytestmark = pytest.mark.quick


@pytest.fixture
def reading(monkeypatch):
    """Return a context in which a file is open, so that it cannot be replaced or deleted. On Windows that is real."""
    held = set()

    def unless_held(function):
        def checked(*paths, **options):
            if held & set(paths):
                raise PermissionError(errno.EACCES, "Access is denied", str(paths[-1]))
            return function(*paths, **options)

        return checked

    @contextmanager
    def reading(path):
        held.add(path)
        with path.open("rb"):
            yield
        held.remove(path)

    monkeypatch.setattr(files, "MAX_WAIT", 0.0)
    if sys.platform != "win32":
        monkeypatch.setattr(files, "IS_WINDOWS", True)
        for name in ("replace", "unlink"):
            monkeypatch.setattr(Path, name, unless_held(getattr(Path, name)))
    return reading


def test_a_file_is_replaced_once_its_reader_has_closed_it(reading, tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    reader = reading(path)
    reader.__enter__()
    with pytest.raises(files.InUse, match="another program has the file open"), replacing(path) as file:
        file.write(b"new")
    assert [other.read_bytes() for other in tmp_path.iterdir()] == [b"old"]
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda _: reader.__exit__(None, None, None))
    monkeypatch.setattr(files, "time", clock)
    monkeypatch.setattr(files, "MAX_WAIT", 1.0)
    with replacing(path) as file:
        file.write(b"new")
    assert path.read_bytes() == b"new"


def test_an_archive_grows_while_its_manifest_is_open_but_deletes_nothing(reading, tmp_path):
    ArchiveWriter.create(tmp_path, "cluster")
    writer = ArchiveWriter(tmp_path)
    for number in (1, 2):
        writer.draft.write_bytes(b"base")
        writer.add_base(number, number)
    with reading(tmp_path / "archive.json"):
        for last in (1, 2, 3):
            writer.append(Batch(last, 1, 1, 0, 0, 0), b"entry", begins_segment=True)
        with pytest.raises(files.InUse):
            writer.prune(2, lambda _: True)
        archive = Archive(tmp_path)
        archive.check_sizes()
        assert [batch.last for batch, _ in archive.batches()] == [1, 2, 3]
        assert (len(archive.bases()), archive.damage) == (2, {})
    writer.prune(2, lambda _: True)
    assert len(archive.bases()) == 1


async def test_a_backup_waits_for_a_reader_that_keeps_writers_out(tmp_path, monkeypatch):
    told = asyncio.Queue()

    def refuse(path, *options, real=os.open, **named):
        if Path(path).name.startswith("changes-"):
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return real(path, *options, **named)

    async def hear(words):
        while words not in await told.get():
            pass

    monkeypatch.setattr(follower, "_POLL", 0.02)
    async with OrbitNode(port=0, data_dir=tmp_path / "node") as node:
        remote = Remote(node.url, 50, lambda url, _: Channel.from_url(url))
        tell = lambda text, _: told.put_nowait(text)  # noqa: E731
        backup = follower.Follower(tmp_path / "backup", remote, KeyPlace(), 3600.0, tell, lambda: Meter(as_json=True))
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(backup.run())
            await hear("up to date")
            with monkeypatch.context() as locked:
                locked.setattr(files, "IS_WINDOWS", True)
                locked.setattr(files, "MAX_WAIT", 0.0)
                locked.setattr(os, "open", refuse)
                await hear("another program has the file open")
            await hear("up to date")
            following.cancel()


def test_a_lock_keeps_out_a_second_owner_but_no_copy(tmp_path):
    make_directory(tmp_path / "folder")
    lock = Lock(tmp_path / "folder" / "lock")
    with pytest.raises(StoreLocked):
        Lock(tmp_path / "folder" / "lock")
    shutil.copytree(tmp_path / "folder", tmp_path / "copy")
    lock.release()
    Lock(tmp_path / "folder" / "lock").release()


def test_a_lock_does_not_move_the_place_of_the_next_write(tmp_path):
    with (tmp_path / "file").open("wb", buffering=0) as file:
        file.write(b"a")
        files.take_lock(file.fileno())
        file.write(b"b")
    assert (tmp_path / "file").read_bytes() == b"ab"


@pytest.mark.parametrize("name", ["2030-01-01T12:00.backup", "what?", "aux.orbit", "Com1.backup", "dot.", "blank "])
def test_a_name_that_windows_would_refuse_or_change_is_refused_at_once(name, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "IS_WINDOWS", True)
    with pytest.raises(OSError, match="no name for a file on Windows"), replacing(tmp_path / name):
        pass
    with pytest.raises(OSError, match="no name for a file on Windows"):
        make_directory(tmp_path / name / "raft")
    make_directory(tmp_path / "auxiliary é.orbit")
    assert os.listdir(tmp_path) == ["auxiliary é.orbit"]


@pytest.fixture
def full_syncs(monkeypatch):
    """Imitate macOS. Return the errors that its next syncs through the drive's cache raise, and the synced files."""
    fcntl = pytest.importorskip("fcntl", reason="macOS is imitated on POSIX only")
    syncs = SimpleNamespace(errors=[], inodes=[])

    def control(descriptor, command):
        assert command == fcntl.F_FULLFSYNC
        if syncs.errors:
            raise syncs.errors.pop()
        syncs.inodes.append(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    return syncs


def test_on_macos_a_key_and_its_name_pass_the_drives_cache(full_syncs, tmp_path):
    write_private(tmp_path / "key", "secret")
    assert full_syncs.inodes == [(tmp_path / "key").stat().st_ino, tmp_path.stat().st_ino]


def test_on_macos_a_share_gets_a_plain_sync_but_no_failure_is_hidden(full_syncs, tmp_path):
    full_syncs.errors += [OSError(errno.EIO, "Input/output error"), OSError(errno.ENOTSUP, "Not supported")]
    files.sync_directory(tmp_path)
    with pytest.raises(OSError, match="Input/output error"):
        files.sync_directory(tmp_path)
