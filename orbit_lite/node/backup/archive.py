"""The folder of a continuous backup (an *archive*), from which a cluster can be restored as of any recent moment.

It has full backups, called *bases*, and every committed entry since the oldest base:

    archive.json            the format, the cluster, its members, the newest segment, and each file's durable size
    base-TIME-THROUGH       an ordinary backup file, which was complete at TIME (Unix ms) and ends with entry THROUGH
    changes-FIRST           a segment: batches of entries from entry FIRST on

A batch has a header with its own checksum, which is keyed with the cluster, and a checksum of its entries. A reader
skips damaged batches. That leaves a gap in the indices, as does a missing segment, and no restore crosses a gap.
Only the recorded sizes distinguish a truncated file from a write that was killed. Release 0.2.0 neither writes nor
reads those sizes.

A *moment* is a prefix of the log. A transaction takes effect with one entry, so no moment has half a transaction. An
entry's time is the time that its leader gave it, clamped to the span in which the backup saw it appear. So a leader
with a wrong clock moves an entry by one poll at most. Any moment can be turned into an ordinary backup, so there is
only one way to restore.
"""

from __future__ import annotations

import json
import os
import re
import struct
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from io import BytesIO
from itertools import islice, pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from orbit_lite._base.files import replacing
from orbit_lite._base.system.files import BINARY, InUse, patiently, replace, sync, sync_directory
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import LogEntry
from orbit_lite.model.formats import check_format
from orbit_lite.model.json import parse_json
from orbit_lite.raft import StoreCorrupt
from orbit_lite.storage.rows import _load_entries

_VERSION: Final = 1
_MANIFEST: Final = "archive.json"
_BASE: Final = re.compile(r"base-([0-9]{1,19})-([0-9]{1,19})")
_SEGMENT: Final = re.compile(r"changes-([0-9]{20})")
#: What `replacing` and a download leave behind when their process is killed.
_DRAFT: Final = re.compile(r"(archive\.json|base)\.[0-9a-z.]*new")
_MAGIC: Final = b"\xf5ORC"
_HEADER: Final = struct.Struct(">4sQIQqqqI16s")  # magic, the fields of Batch, size and checksum of the entries
_CHECKSUM_BYTES: Final = 16
_HEADER_BYTES: Final = _HEADER.size + _CHECKSUM_BYTES
_SEGMENT_BYTES: Final = 16 << 20


class NotKept(Exception):
    """The archive cannot restore the requested moment. The message, if any, names the damage or gap to blame."""


class Base(NamedTuple):
    """A full backup file in the archive of a continuous backup.

    Attributes:
        through: The index of its last entry.
        taken_ms: When it was complete, in Unix milliseconds.
    """

    through: int
    taken_ms: int
    path: Path


class Batch(NamedTuple):
    """Describes the log entries that one poll of the cluster has fetched, which may be none.

    Times are Unix milliseconds.

    Attributes:
        last: The index of the entry with which the archive ends after this batch.
        length: The number of entries in the batch.
        last_term: The term of the entry `last`.
        last_timestamp_ms: The time of that entry.
        fetched_ms: When the batch arrived.
        complete_ms: Everything committed before this time is in this batch or an earlier batch. It is 0 if more
            entries were waiting.
    """

    last: int
    length: int
    last_term: int
    last_timestamp_ms: int
    fetched_ms: int
    complete_ms: int

    @property
    def after(self) -> int:
        """The index of the entry before the batch's first entry."""
        return self.last - self.length


def is_archive(folder: Path) -> bool:
    """Return whether a folder has any file of a continuous backup. Raises OSError."""
    names = (path.name for path in folder.iterdir()) if os.access(folder, os.R_OK) and folder.is_dir() else ()
    return any(name == _MANIFEST or _BASE.fullmatch(name) or _SEGMENT.fullmatch(name) for name in names)


class Archive:
    """Reads the folder of a continuous backup, even while the backup writes to it. All methods may raise OSError.

    Attributes:
        cluster: Identifies the backed-up cluster, as `cluster id/founding id`. The second id distinguishes clusters
            that were created separately under the same cluster id.
        members: The URLs of the cluster's members.
        damage: A message for each damaged or missing file that has been found so far. The messages are the dict's keys.
        doubts: Messages in the same form, for files that may be damaged. For example, a file that ends in the middle of
            a write may have been truncated, or the backup may just have been killed.
    """

    def __init__(self, folder: Path) -> None:
        """Read the archive's manifest.

        Raises:
            StoreCorrupt: The manifest is missing or damaged.
            ConfigurationError: The folder has no archive, or it has a newer format.
        """
        self.folder = folder
        self.damage: dict[str, None] = {}
        self.doubts: dict[str, None] = {}
        if not is_archive(folder):
            raise ConfigurationError(f"{folder} has no backup from `orbit-lite backup --follow`")
        path = folder / _MANIFEST
        try:
            manifest = parse_json(patiently(path.read_bytes))
            check_format(str(folder), manifest["format"], _VERSION)
            self.cluster: str = manifest["cluster"]
            self.members: list[str] = list(manifest["members"])
            self._newest: str = manifest["newest"]
            self._sizes = {name: int(size) for name, size in manifest.get("sizes", {}).items()}
            self._key = _checksum(self.cluster.encode())
            if manifest["key"] != self._key.hex():  # else every batch would count as damaged, and be dropped
                raise ValueError(self.cluster)
        except ConfigurationError:
            raise
        except (OrbitError, FileNotFoundError, ValueError, TypeError, LookupError, AttributeError) as error:
            raise StoreCorrupt(f"{path} is missing or damaged; each base-… is a backup file without it") from error

    def bases(self) -> list[Base]:
        """Return the archive's full backups, oldest first."""
        named = ((_BASE.fullmatch(path.name), path) for path in self.folder.iterdir())
        return sorted(Base(int(name[2]), int(name[1]), path) for name, path in named if name)

    def segments(self, after: int = 0) -> list[tuple[int, Path]]:
        """Return the segments (files of log entries) that may have entries after the index `after`, oldest first.

        Each is returned as (the index of its first entry, its path).
        """
        named = ((_SEGMENT.fullmatch(path.name), path) for path in self.folder.iterdir())
        found = sorted((int(name[1]), path) for name, path in named if name)
        return found[sum(first <= after + 1 for first, _ in found[1:]) :]

    def batches(self, after: int = 0, *, with_entries: bool = True) -> Iterator[tuple[Batch, bytes]]:
        """Yield (batch, its encoded entries) for each intact batch in the segments that may have entries after `after`.

        Args:
            with_entries: If False, only the headers are read and checked, and the entries are empty.
        """
        segments = self.segments(after)
        for _, path in segments:
            for batch, data, _ in self._read(path, with_entries=with_entries, is_last=path == segments[-1][1]):
                yield batch, data
        if self._newest:
            self._check_size(self._newest)

    def check_sizes(self) -> None:
        """Add each file that is missing or cut short to `damage`."""
        for name in self._sizes:
            self._check_size(name)

    def _check_size(self, name: str) -> None:
        path = self.folder / name
        try:
            if path.stat().st_size < self._sizes.get(name, 0):
                self.damage[f"{path} is cut short"] = None
        except FileNotFoundError:
            if name == self._newest or name in Archive(self.folder)._sizes:  # else it has just expired
                self.damage[f"{path} is missing"] = None

    def _read(self, path: Path, *, with_entries: bool, is_last: bool) -> Iterator[tuple[Batch, bytes, int]]:
        """Read a segment, a file with batches of log entries, and yield each intact batch.

        Each item is (the batch's header, its encoded entries, the offset in the file at which the batch ends).
        """
        with path.open("rb") as file:
            size, at = os.fstat(file.fileno()).st_size, 0
            while len(header := file.read(_HEADER_BYTES)) == _HEADER_BYTES:
                if _checksum(header[: _HEADER.size], self._key) != header[_HEADER.size :]:
                    self.damage[f"{path} is damaged"] = None
                    at = _seek_magic(file, at + 1)
                    continue
                _, *fields, length, checksum = _HEADER.unpack_from(header)
                if (end := at + _HEADER_BYTES + length) > size:
                    break
                data = file.read(length) if with_entries else b""
                at = file.seek(end)
                if not with_entries or _checksum(data) == checksum:
                    yield Batch(*fields), data, end
                else:
                    self.damage[f"{path} is damaged"] = None
            if at < size and not is_last:  # the last one may be in the middle of a write, or was when it was killed
                self.damage[f"{path} is cut short"] = None
            elif at < size and self._newest and not self._sizes:
                self.doubts[f"{path} ends in the middle of a change: its backup was killed, or it is cut short"] = None

    def ranges(
        self, bases: Sequence[Base], *, with_entries: bool, read: Callable[[int], object] = int
    ) -> list[tuple[int, int]]:
        """Return the periods to which a cluster can be restored, each as its (first, last) Unix milliseconds.

        A period begins with a full backup, and lasts as long as the archive has the following log entries without a
        gap.

        Args:
            bases: The full backups from which a restore may start.
            with_entries: Whether to verify the checksums of the log entries too, and not only those of the batch
                headers.
            read: Called with the number of bytes of entries that were read so far.
        """
        size = 0
        chains: list[list[int]] = []  # batches without a gap: the entry before them, their last, their complete_ms
        for batch, data in self.batches(with_entries=with_entries):
            read(size := size + len(data))
            if not chains or batch.after != chains[-1][1]:
                chains.append([batch.after, batch.last, 0])
            chains[-1][1:] = batch.last, batch.complete_ms or chains[-1][2]
        found = []
        for after, last, until in chains:
            since = min((base.taken_ms for base in bases if after <= base.through <= last), default=until + 1)
            if since <= until:
                found.append((since, until))
        return found

    def entries(self, base: Base, until_ms: int | None, reached: Callable[[int], object]) -> Iterator[LogEntry]:
        """Yield the log entries that were committed after the full backup `base`, up to the time `until_ms`.

        Args:
            until_ms: The time in Unix milliseconds, or None for all entries.
            reached: Reports progress. It is called with a time as soon as all entries before that time have been
                yielded.

        Raises:
            NotKept: The archive has a gap or damage before `until_ms`, or ends before it. Some entries may have been
                yielded already.
        """
        self.damage.clear()
        last, complete_ms = base.through, 0
        for batch, data in self.batches(base.through):
            if batch.after > last:
                raise NotKept(next(iter(self.damage), f"entries {last + 1} to {batch.after} are missing"))
            if batch.last > last:
                for entry in islice(_load_entries(BytesIO(data)), last - batch.after, batch.length):
                    if (
                        until_ms is not None
                        and min(max(entry.timestamp_ms, complete_ms + 1), batch.fetched_ms) > until_ms
                    ):
                        return
                    yield entry
                last = batch.last
            if batch.complete_ms and batch.last == last:
                complete_ms = batch.complete_ms
                reached(complete_ms)
                if until_ms is not None and until_ms <= complete_ms:
                    return
        if until_ms is not None or self.damage:
            raise NotKept(next(iter(self.damage), ""))

    def leftovers(self, after: int) -> Iterator[LogEntry]:
        """Yield every intact log entry after an index, including the entries beyond a gap in the archive."""
        for batch, data in self.batches(after):
            if batch.last > after:
                yield from islice(_load_entries(BytesIO(data)), max(0, after - batch.after), batch.length)


class ArchiveWriter(Archive):
    """Appends to the folder of a continuous backup.

    The caller has locked the folder, and appends in one thread at a time.

    Attributes:
        tip: The last batch, or None in a new archive.
    """

    def __init__(self, folder: Path) -> None:
        """Open the folder of a continuous backup for writing. Raises the same errors as the constructor of `Archive`.

        Any data after the last intact batch of log entries is deleted.
        """
        super().__init__(folder)
        self.tip: Batch | None = None
        self._first = self._size = 0  # of the newest segment
        self._newest = ""
        self._changing = threading.RLock()  # another thread adds and deletes bases
        for path in folder.iterdir():
            if _DRAFT.fullmatch(path.name):
                with suppress(InUse):  # the next start deletes it
                    patiently(path.unlink)
        for first, path in reversed(self.segments()):
            for self.tip, _, self._size in self._read(path, with_entries=True, is_last=True):  # noqa: B020  # the last
                self._first, self._newest = first, path.name
            if self.tip is not None:
                if path.stat().st_size != self._size:
                    patiently(partial(os.truncate, path, self._size))
                self._sizes[path.name] = self._size  # the backup fetches the rest again, or warns of a gap
                break
            self._sizes.pop(path.name, None)
            patiently(path.unlink)
        self.save()

    @staticmethod
    def create(folder: Path, cluster: str) -> None:
        """Create an empty archive for a cluster in a folder. Raises OSError."""
        _save(folder, cluster, [], "", {})

    def save(self, *, without: Collection[Path] = ()) -> None:
        """Write the manifest, which lists the cluster's `members` and the largest size that each file has had.

        The manifest cannot always be replaced while a reader has it open. The old manifest then stays, and no error is
        raised. That is safe while files only grow, because readers take its sizes as lower bounds.

        Args:
            without: Expired files that are about to be deleted, and that the manifest must no longer list. If there are
                any, a manifest that cannot be replaced raises InUse.
        """
        with self._changing:
            for path in [base.path for base in self.bases()] + [path for _, path in self.segments()]:
                with suppress(FileNotFoundError):
                    self._sizes[path.name] = max(path.stat().st_size, self._sizes.get(path.name, 0))
            for path in without:
                self._sizes.pop(path.name, None)
            try:
                _save(self.folder, self.cluster, self.members, self._newest, self._sizes)
            except InUse:
                if without:
                    raise

    def append(self, batch: Batch, data: bytes, *, begins_segment: bool = False) -> None:
        """Durably append a batch of log entries: the header `batch`, and the encoded entries `data`.

        After any error other than InUse, do not use this writer further, but open the archive anew.
        """
        is_due = begins_segment or self._size >= _SEGMENT_BYTES or self.tip is None or batch.after != self.tip.last
        is_new = is_due and batch.after + 1 > self._first
        header = _HEADER.pack(_MAGIC, *batch, len(data), _checksum(data))
        # Not created anew if it is gone: then somebody has deleted or unmounted the archive.
        flags = os.O_WRONLY | os.O_APPEND | BINARY | (os.O_CREAT if is_new else 0)
        with self._changing:
            name = f"changes-{batch.after + 1:020}" if is_new else self._newest
            with open(patiently(partial(os.open, self.folder / name, flags, 0o600)), "ab") as file:
                if is_new:
                    self._first, self._size, self._newest = batch.after + 1, 0, name
                if file.tell() < self._size:
                    raise OSError(f"{self._newest} was cut short")
                self._size += file.write(header + _checksum(header, self._key) + data)
                file.flush()
                sync(file.fileno())
            self.save()  # which also makes a new segment's name durable
        self.tip = batch

    @property
    def draft(self) -> Path:
        """The path at which to write the next full backup, before `add_base` renames it."""
        return self.folder / "base.new"

    def add_base(self, through: int, taken_ms: int) -> Base:
        """Add a new full backup to the archive, by renaming the file at `self.draft` to its final name.

        The caller must already have written that file, and synced it to disk.
        """
        path = self.folder / f"base-{taken_ms}-{through}"
        replace(self.draft, path)
        sync_directory(self.folder)
        self.save()
        return Base(through, taken_ms, path)

    def prune(self, since_ms: int, is_intact: Callable[[Base], bool]) -> None:
        """Delete the full backups and log files that are not needed for a restore to `since_ms` or any later time."""
        bases = self.bases()
        oldest = next((base for base in reversed(bases[1:]) if base.taken_ms <= since_ms and is_intact(base)), None)
        if oldest is None:
            return
        expired = [path for (_, path), (following, _) in pairwise(self.segments()) if following <= oldest.through + 1]
        expired += [base.path for base in bases[: bases.index(oldest)]]
        with self._changing:
            lost = [self.folder / name for name in self._sizes if int(name.rpartition("-")[2]) <= oldest.through]
            self.save(without=expired + [path for path in lost if not path.exists()])
            for path in expired:
                patiently(path.unlink)


def _save(folder: Path, cluster: str, members: Sequence[str], newest: str, sizes: Mapping[str, int]) -> None:
    key = _checksum(cluster.encode()).hex()
    manifest = {
        "format": _VERSION,
        "cluster": cluster,
        "key": key,
        "members": members,
        "newest": newest,
        "sizes": sizes,
    }
    with replacing(folder / _MANIFEST) as file:
        file.write(json.dumps(manifest).encode())


def _checksum(data: bytes, key: bytes = b"") -> bytes:
    return blake2b(data, digest_size=_CHECKSUM_BYTES, key=key).digest()


def _seek_magic(file: BinaryIO, start: int) -> int:
    """Move the file's position to the next magic number, where a batch may begin, or else to the end of the file.

    Return that position.
    """
    file.seek(start)
    found = file.read().find(_MAGIC)
    return file.tell() if found < 0 else file.seek(start + found)
