"""A continuous backup: it polls a cluster's members for committed entries, and takes a full backup now and then.

Each second, the backup tells every member how far it has got. So each member keeps the entries that the backup lacks,
and reports the backup's metric. Only one member sends entries, and it need not be the leader. If that member fails,
hangs or loses its majority, the next member takes over. A full backup is called a *base*; see archive.py.

A base is taken every day, after a rotation of the CA, and once the changes exceed both the last base and 128 MiB.
"""

from __future__ import annotations

import asyncio
import math
import statistics
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final, NoReturn

from orbit_lite._base.files import as_io_error, make_directory
from orbit_lite._base.json_text import parse_json
from orbit_lite._base.system.files import InUse
from orbit_lite.errors import ConfigurationError, IoError, NetworkError, OrbitError, Status, TimeoutError
from orbit_lite.node.backup.archive import Archive, ArchiveWriter, Base, Batch, NotKept, is_archive
from orbit_lite.node.backup.moments import is_intact
from orbit_lite.node.backup.take import KeyPlace, backup_file, download
from orbit_lite.node.services.remote import Remote
from orbit_lite.raft import StoreCorrupt, StoreFailed
from orbit_lite.raft.driver import unix_ms
from orbit_lite.raft.transfer import in_thread
from orbit_lite.services import RaftAdminClient
from orbit_lite.storage.backup import Progress, read_backup
from orbit_lite.storage.files import Lock
from orbit_proto.orbit import lite

#: Seconds between two polls of a member; and seconds without a batch after which other members are asked, too.
_POLL: float = 1.0
_PATIENCE: Final = 2.5
#: Seconds until a base is tried again, and between two looks for what has expired.
_RETRY: Final = 10.0
#: A restore holds the entries since its base in memory. So a new base is due after these bytes, or the base's own size.
_CHANGES_BYTES: Final = 128 << 20
_DAY_MS: Final = 86_400_000
#: A clock that differs more from this machine's gets a warning.
_SKEW_MS: Final = 2_000
#: Answers that no retry changes.
_REFUSALS: Final = (Status.FAILED_PRECONDITION, Status.PERMISSION_DENIED, Status.UNAUTHENTICATED)
_NO_KEYS: Final = "without --passphrase-file or --keys, all clients need new cluster files after a restore"


@dataclass(eq=False, repr=False)
class Follower:
    """Keeps the folder of a continuous backup up to date with a running cluster.

    Args:
        node: Any member of the cluster.
        place: Where to save the keys of the cluster's CA. Keys are saved only with a full backup. So if they are
            wanted, a full backup is taken at the start, and after each rotation of the CA.
        keep: How many seconds into the past a restore can go.
        tell: Called with each message for the operator, and whether it is a warning.
        meter: Returns a context manager that shows the progress of one full backup.

    Raises:
        IoError: The file that is named for the keys exists, and is not from an earlier run of this backup.
    """

    folder: Path
    node: Remote
    place: KeyPlace
    keep: float
    tell: Callable[[str, bool], None]
    meter: Callable[[], AbstractContextManager[Progress]]

    def __post_init__(self) -> None:
        if self.place.file is not None:
            _check_replaceable(self.place.file, self.folder)
        self.folder = self.folder.absolute()
        self._keep_ms = round(self.keep * 1000)
        self._appending = asyncio.Lock()
        self._tasks = asyncio.TaskGroup()
        self._urls: dict[str, str] = {}  # of the members that have answered, by their ids
        self._members: set[str] = set()  # the URLs to poll
        self._polled: set[str] = set()
        self._oldest: dict[str, float] = {}  # each member's first entry; infinite while it does not answer
        self._errors: dict[str, OrbitError] = {}  # of the members whose last poll has failed
        self._offsets: dict[str, int] = {}  # how far each member's clock is ahead of ours
        self._problems = {"behind"}  # the subjects of warnings, until they are resolved
        self._source = ""  # the member that sends entries
        self._authority = self._saved_authority = ""  # the digest of the cluster's CA: now, and at the last base
        self._fetched = -math.inf  # monotonic time of the last batch
        self._is_cut = False  # no member has the next entry any more
        self._base: Base | None = None  # an intact base from which the batches lead to the tip
        self._chain = 0  # the entry after which the latest gap ends
        self._changes_bytes = 0  # since that base
        self._begins_segment = False
        self._restorable_ms = unix_ms()

    async def run(self) -> NoReturn:
        """Keep copying the cluster's new log entries into the backup's folder, until this coroutine is cancelled.

        Raises OrbitError if the backup cannot start, if it cannot write the entries, or if the cluster denies it
        access. Other failures only cause a warning to the operator.
        """
        with as_io_error(self.folder, "Mend that, and start the backup again"):
            if not (known := is_archive(self.folder)) and self.folder.exists() and _has_others(self.folder):
                raise ConfigurationError(f"{self.folder} has other files: name a new or empty folder")
            cluster = await self._greet(self.node.url, Archive(self.folder) if known else None)
            make_directory(self.folder, mode=0o700)
            lock = Lock(self.folder / "lock")
            try:
                if not is_archive(self.folder):
                    ArchiveWriter.create(self.folder, cluster)
                await self._follow()
            finally:
                lock.release()

    async def _greet(self, url: str, archive: Archive | None) -> str:
        """Check that the node at `url` allows a continuous backup, and return the identity of its cluster.

        If the node is down but the backup's folder already has an archive, return the identity that is saved there. An
        existing backup can thus be restarted while that node is down.
        """
        request = lite.ReadLogRequest(backup=str(self.folder), cluster=archive.cluster if archive else "")
        try:
            async with self.node.at(url).connect() as channel:
                try:
                    response = await lite.LogFeedStub(channel).read_log(request)
                except OrbitError as error:
                    if error.code is not Status.UNIMPLEMENTED:
                        raise
                    await RaftAdminClient(channel).status()  # which says if it has no log
                    raise ConfigurationError(f"{url} is too old for a backup that follows: upgrade the nodes") from None
        except OrbitError as error:
            is_down = isinstance(error, NetworkError | TimeoutError) or error.code is Status.UNAVAILABLE
            if archive is None or not is_down or _is_refusal(error):
                raise
            return archive.cluster
        return response.cluster

    async def _follow(self) -> NoReturn:
        self._archive = archive = ArchiveWriter(self.folder)
        if archive.tip is not None:
            self._restorable_ms = archive.tip.complete_ms or archive.tip.last_timestamp_ms
        try:
            async with self._tasks:
                self._meet({self.node.url, *archive.members})
                self._tasks.create_task(self._keep_bases())
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        raise AssertionError("the tasks end only by an error")

    def _warn(self, subject: str, text: str) -> None:
        """Show the operator the warning `text`, unless the operator has already been warned of the same problem.

        `subject` is a short name that identifies the problem. After `_is_over(subject)`, the warning is shown again.
        """
        if subject not in self._problems:
            self._problems.add(subject)
            self.tell(text, True)

    def _is_over(self, subject: str) -> bool:
        """Note that the problem with the short name `subject` has ended. Return whether `_warn` had reported it."""
        was_known = subject in self._problems
        self._problems.discard(subject)
        return was_known

    def _now(self) -> int:
        """Return the current time in Unix milliseconds, as the median of the members' clocks.

        The median keeps one wrong clock from doing harm. If the number of members is even, this machine's clock is
        included, to make the number odd.
        """
        offsets = [self._offsets.get(url, 0) for url in self._members]
        return unix_ms() + statistics.median_low(offsets if len(offsets) % 2 else [*offsets, 0])

    # ------------------------------------------------------------ entries

    def _meet(self, urls: Iterable[str]) -> None:
        self._members = set(urls)
        for url in self._members - self._polled:
            self._polled.add(url)
            self._tasks.create_task(self._keep_polling(url))

    async def _keep_polling(self, url: str) -> None:
        while url in self._members:
            try:
                async with self.node.at(url).connect() as channel:
                    while url in self._members:
                        if await self._poll(url, lite.LogFeedStub(channel)):
                            await asyncio.sleep(_POLL)
            except _Unwritable as error:
                raise error.__cause__ or error from None
            except OrbitError as error:
                self._note_failure(url, error)
                await asyncio.sleep(_POLL)
        self._polled.remove(url)

    def _note_failure(self, url: str, error: OrbitError) -> None:
        """Record that polling the member at `url` has failed.

        The operator is told when the member begins to fail, and when its error changes to or from a refusal. A refusal
        means that the member denies the backup access, or has a CA that the backup does not trust.

        Raises `error` if it is a refusal, and all other members are failing too.
        """
        before, self._errors[url], self._oldest[url] = self._errors.get(url), error, math.inf
        if before is None or _is_refusal(before) != _is_refusal(error):
            self.tell(f"{url}: {error}", True)
        if self._source == url:
            self._source = ""
        if self._members <= self._errors.keys():
            if _is_refusal(error):
                raise error
            self._warn("behind", "no member answers, so the backup falls behind")

    async def _poll(self, url: str, stub: lite.LogFeedStub) -> bool:
        """Call a member once, and save the entries that it sends. Return whether to pause before the next call."""
        tip, was_cut = self._archive.tip, self._is_cut
        request = lite.ReadLogRequest(
            backup=str(self.folder),
            cluster=self._archive.cluster,
            wants_entries=self._source in (url, "") or time.monotonic() - self._fetched > _PATIENCE,
            behind_ms=max(0, self._now() - self._restorable_ms),
        )
        if tip is not None and not was_cut:
            request.after, request.after_term, request.after_timestamp_ms = (
                tip.last,
                tip.last_term,
                tip.last_timestamp_ms,
            )
        sent_ms = unix_ms()
        response = await stub.read_log(request)
        took_ms = max(0, unix_ms() - sent_ms)
        self._note_clock(url, sorted((response.now_ms - sent_ms - took_ms, 0, response.now_ms - sent_ms))[1])
        now_ms = self._now()
        if self._errors.pop(url, None) is not None:
            self.tell(f"{url} answers again", False)
        self._oldest[url] = response.oldest
        async with self._appending:
            if not request.wants_entries or self._archive.tip is not tip:
                return True
            if request.after is not None and response.oldest > request.after + 1:
                self._look_for(request.after + 1, url)
                return not self._is_cut
            complete_ms = now_ms - took_ms - 1 if response.is_complete else 0
            batch = Batch(
                response.last, response.count, response.last_term, response.last_timestamp_ms, now_ms, complete_ms
            )
            try:
                await self._append(batch, response.entries)
                await self._note_members(url, response)
            except InUse as error:
                self._warn("in use", f"{error.filename}: {error.strerror}, so the backup falls behind")
                self._problems.add("behind")
                return True
            except OSError as error:
                raise _Unwritable from error
            self._is_over("in use")
        self._source, self._authority = url, response.authority
        return response.is_complete

    def _note_clock(self, url: str, offset_ms: int) -> None:
        self._offsets[url] = offset_ms
        if abs(offset_ms) > _SKEW_MS:
            self._warn(f"clock {url}", f"the clock of {url} differs from this machine's by {offset_ms / 1000:+.0f} s")

    def _look_for(self, index: int, url: str) -> None:
        """Stop fetching from the member at `url`, which has already dropped the needed log entry `index`.

        Other members may still have the entry. If none has it, warn the operator, and accept a gap in the backup.
        """
        if self._source == url:
            self._source = ""
        if not self._is_cut and all(self._oldest.get(member, 0) > index for member in self._members):
            self._is_cut = True
            self._problems.add("behind")
            self.tell(
                f"no member has entry {index} any more, since the backup was away for too long: the moments from then "
                "until the next base cannot be restored",
                True,
            )

    async def _append(self, batch: Batch, data: bytes) -> None:
        archive, begins_segment = self._archive, self._begins_segment
        if archive.tip is None or batch.after != archive.tip.last:
            self._base, self._chain = None, batch.after
        self._begins_segment = False
        await in_thread(lambda: archive.append(batch, data, begins_segment=begins_segment))
        self._is_cut, self._fetched = False, time.monotonic()
        self._changes_bytes += len(data)
        if self._base is not None and self._base.through <= batch.last and self._base.taken_ms <= batch.complete_ms:
            self._restorable_ms = batch.complete_ms
            if self._is_over("behind"):
                self.tell("up to date", False)

    async def _note_members(self, url: str, response: lite.ReadLogResponse) -> None:
        """Update the list of URLs to poll, from the members that the node at `url` lists in its response.

        If a member is already answering this backup at some URL, that URL is kept, even if the response lists another
        address for the member.
        """
        self._urls = {node: known for node, known in self._urls.items() if self._oldest[known] < math.inf}
        self._urls[response.node_id] = url
        members = {self._urls.get(node, address) for node, address in response.members.items()}
        self._meet({url, *members} - {""})
        if self._members != set(self._archive.members):
            self._archive.members = sorted(self._members)
            await in_thread(self._archive.save)

    # ------------------------------------------------------------ bases

    async def _keep_bases(self) -> None:
        base = await asyncio.to_thread(self._resumed_base)
        if base is not None and base.through >= self._chain:
            self._base = base
        was_intact, pruned = cache(is_intact), -math.inf
        while True:
            try:
                if self._source and self._is_base_due():
                    await self._take_base()
                    self._is_over("base")
                    pruned = -math.inf
                if self._base is not None and time.monotonic() - pruned > _RETRY:
                    pruned = time.monotonic()
                    await in_thread(lambda: self._archive.prune(self._now() - self._keep_ms, was_intact))
            except (OrbitError, OSError) as error:
                self._warn("base", f"could not renew the bases, and tries again: {error}")
                await asyncio.sleep(_RETRY)
            await asyncio.sleep(_POLL / 4 if self._base is None else _POLL)

    def _resumed_base(self) -> Base | None:
        """Return the archive's newest full backup if it and all entries after it are intact; else None."""
        archive = Archive(self.folder)
        for base in archive.bases()[-1:]:
            try:
                read_backup(base.path)
                for _ in archive.entries(base, None, lambda _: None):
                    pass
            except (NotKept, StoreCorrupt, StoreFailed) as error:
                self.tell(f"{error}: taking a new base", True)
            else:
                self._changes_bytes += sum(path.stat().st_size for _, path in archive.segments(base.through))
                return base
        return None

    def _is_base_due(self) -> bool:
        base = self._base
        return (
            base is None
            or not base.path.exists()
            or (self.place.is_wanted and self._authority != self._saved_authority)
            or self._now() - base.taken_ms >= min(_DAY_MS, self._keep_ms / 2)
            or self._changes_bytes >= max(_CHANGES_BYTES, base.path.stat().st_size)
        )

    async def _take_base(self) -> None:
        archive, source, authority, before = self._archive, self._source, self._authority, self._changes_bytes
        self._begins_segment = True  # so that the earlier entries can be deleted by themselves
        try:
            with self.meter() as progress, backup_file(archive.draft) as out:
                taken = await download(self.node.at(source), out, self.place, progress)
            if taken.has_authority and not taken.keys:
                self._warn("keys", _NO_KEYS)
            base = archive.add_base(taken.report.through, self._now())
        finally:
            archive.draft.unlink(missing_ok=True)
        if base.through >= self._chain:
            self._base, self._saved_authority = base, authority
            self._changes_bytes -= before
        self.tell(f"took a base of {base.path.stat().st_size:,} bytes from {source}", False)


class _Unwritable(Exception):
    """Writing to the backup's folder has failed. This is a local error, not an error of the member that was polled."""


def _is_refusal(error: OrbitError) -> bool:
    """Return whether a node has refused the backup, or belongs to a CA that the backup does not trust."""
    cause: BaseException | None = error
    while cause is not None and type(cause).__name__ != "SSLCertVerificationError":  # a host may lack `ssl`
        cause = cause.__cause__
    return cause is not None or error.code in _REFUSALS


def _has_others(folder: Path) -> bool:
    """Return whether a folder has files that do not belong to a new backup.

    Three things are ignored: `lost+found`, the backup's lock file, and the unfinished `.new` files that a killed backup
    may have left.
    """
    return any(path.name not in ("lock", "lost+found") and path.suffix != ".new" for path in folder.iterdir())


def _check_replaceable(keys: Path, folder: Path) -> None:
    """Raise IoError if saving the cluster's keys to the file `keys` would overwrite an unrelated file.

    An existing file is accepted only if it looks like a file of keys, and `folder` already has a continuous backup. An
    earlier run of that backup has then probably written the file.
    """
    with suppress(OSError, ValueError, TypeError):
        if not keys.exists() or (is_archive(folder) and "chain" in parse_json(keys.read_bytes())):
            return
    raise IoError(f"{keys} exists, and the backup would replace it: name another file with --keys")
