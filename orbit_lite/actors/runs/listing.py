"""Lists runs by actor and id. It reads the store, and activates no actor.

Runs are rows of their actors, so a listing walks the saved actors, and each page does a bounded part of that. A listing
of only failed or paused runs follows their `failure_flags` instead. Both ways have the same order and cursors.

Several actors are read at once, since concurrent reads share their round trips to a database.
"""

from __future__ import annotations

import asyncio
import json
import logging
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, cast

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.runs import failure_flags
from orbit_lite.actors.runs.layout import OPEN, RUNS
from orbit_lite.actors.runs.query import FindRuns
from orbit_lite.actors.runs.reading import latest_rows
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.errors import ClusterError, CommitRefused, OrbitError, ParseError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text, actor_to_text, key_of
from orbit_lite.model.records import Change, ChangeSet, Records
from orbit_lite.model.rows import ActorPage, GetActors, GetRows, RowPage, SavedActor, ScanActors, ScanRows

_log = logging.getLogger("orbit_lite.actors")

_STATUSES: Final = frozenset(map(str, RunState))
#: The most runs in an answer, and actors in one read.
_PAGE = 100
#: Actors whose runs are read at once, and types whose actors are.
_AT_ONCE: Final = 50
#: After so many reads, a listing returns the runs that it has found so far, with a cursor.
_READS = 100
#: The maximum failure flags of one due time that a page sorts. With more, the listing walks the actors.
_MAX_FLAGS = 10_000
#: After a walk of so many reads, the failure flags are completed, so that the next listing can use them.
_LONG_WALK = 10
#: The failure flags are checked whenever so many runs have ended on an event loop, so that no operator waits for the
#: check.
_RUNS_PER_CHECK = 100
#: Attempts to commit a missing failure flag. A busy actor may change between the read and the commit.
_MAX_FLAG_ATTEMPTS: Final = 10
#: A key after the ids of all runs, since UTF-8 has no such byte.
_END: Final = b"\xff"

#: Runs with their actors, and the cursor of the next page.
RunPage = tuple[list[tuple[AddressableReference, RunRow]], str]


class _Position(NamedTuple):
    """The point from which a listing continues: an actor, and the key of its first run that is not listed yet."""

    actor: AddressableReference
    key: bytes


class _Read(NamedTuple):
    """The result of one read of an actor's runs.

    Attributes:
        runs: the runs that were found.
        following: the position from which the listing continues.
    """

    runs: Sequence[RunRow]
    following: _Position


class _Source(NamedTuple):
    """An actor whose runs a listing must read.

    Attributes:
        start: the actor, and the key at which reading begins.
        size: the approximate number of its runs.
        read: takes a key. Returns a batch of runs from that key on, and the key of the next batch.
    """

    start: _Position
    size: int
    read: Callable[[bytes], Coroutine[Any, Any, tuple[Sequence[RunRow], bytes]]]


class RunLister:
    """Lists workflow runs. Each instance serves one event loop.

    Failed and paused runs are found quickly by their failure flags, scheduled calls that exist only for that purpose.
    This class also adds missing flags, in the background.

    Args:
        spawn: takes a coroutine and a task name, and starts a background task.
    """

    def __init__(self, spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]) -> None:
        self._spawn = spawn
        self._check: asyncio.Task[None] | None = None
        self._ended_runs = 0
        #: Whether the last check has recorded the flags as complete.
        self._is_complete = False

    async def find(self, records: Records, asked: FindRuns) -> RunPage:
        """Return one page of the workflow runs that match the filters in `asked`. Raises OrbitError."""
        unknown = {*asked.statuses} - _STATUSES
        if unknown:
            raise ParseError(f"{quote(min(unknown))!r} is no status: there are {', '.join(sorted(_STATUSES))}")
        wanted = {*asked.statuses} or _STATUSES
        start = _position(asked.after) if asked.after else None
        if start is not None and asked.actor_type not in ("", start.actor.addressable_type):
            raise ParseError(f"{quote(asked.after)!r} is the cursor of another listing")
        has_flags = wanted <= failure_flags.FLAG_TIMES.keys()
        flagged = await self._flagged(records, asked, wanted, start) if has_flags else None
        if flagged is not None:
            page, _ = await _page_of(_read_flagged(records, flagged), asked, wanted)
            return page
        page, reads = await _page_of(_walk(records, asked, wanted, start), asked, wanted)
        if has_flags and reads >= _LONG_WALK:
            self._check_soon(records)
        return page

    async def _flagged(
        self, records: Records, asked: FindRuns, wanted: Collection[str], start: _Position | None
    ) -> list[tuple[AddressableReference, list[bytes]]] | None:
        """Find failed or paused runs by their failure flags, the scheduled calls that exist only to list such runs.

        Returns:
            The actors that have such runs, in listing order from `start` on, each with the row keys of those runs. None
            if the flags cannot be used, because some may be missing, or because there are too many to read at once.
        """
        if (await failure_flags.saved_verdict(records)).state != failure_flags.COMPLETE:
            return None
        keys: defaultdict[AddressableReference, set[bytes]] = defaultdict(set)
        for time in (time for status in wanted for time in failure_flags.FLAG_TIMES[status]):
            calls = await records.calls_at(time, _MAX_FLAGS)
            if calls is None or len(calls) == _MAX_FLAGS:
                return None
            for flag in filter(failure_flags.is_failure_flag, calls):
                run_id = failure_flags.flagged_run_id(flag)
                is_asked = asked.actor_type in ("", flag.target.addressable_type) and asked.run_id in ("", run_id)
                if is_asked and asked.actor in (None, flag.target):
                    keys[flag.target].add(run_id.encode())
        order = await _order_of_actors(records)
        flagged = []
        for actor in sorted(keys, key=order):
            if start is None or order(actor) > order(start.actor):
                flagged.append((actor, sorted(keys[actor])))
            elif actor == start.actor:
                flagged.append((actor, sorted(key for key in keys[actor] if key >= start.key)))
        return flagged

    # ------------------------------------------------------------ missing flags

    def note_end(self, records: Records) -> None:
        """Note that a run has ended. After every `_RUNS_PER_CHECK` runs, start a background check if one is needed.

        The check makes sure that each failed or paused run has a failure flag, the scheduled call by which listings
        find it.
        """
        self._ended_runs += 1
        if not self._ended_runs % _RUNS_PER_CHECK and not self._is_complete:
            self._check_soon(records)

    def _check_soon(self, records: Records) -> None:
        if self._check is None or self._check.done():
            self._check = self._spawn(self._check_flags(records), "mark failed and paused runs")

    async def _check_flags(self, records: Records) -> None:
        try:
            await _complete_flags(records)
        except OrbitError as error:
            _log.info("listings of failed and paused runs read all runs, until these have their marks: %s", error)
        else:
            self._is_complete = True


async def _complete_flags(records: Records) -> None:
    """Give each failed or paused run a failure flag if it lacks one, and then record that no flag is missing.

    A failure flag is a scheduled call that only lets listings find such a run quickly. Do nothing if the store already
    says that no flag is missing. Raises OrbitError.
    """
    verdict = await failure_flags.saved_verdict(records)
    if verdict.state == failure_flags.COMPLETE:
        return
    if not verdict.version:
        verdict = await failure_flags.begin_verdict(records)
    await records.read([], is_fresh=True)
    if await records.calls_at(0, 1) is None:
        raise ClusterError("this node's records are outdated")
    statuses = [*failure_flags.FLAG_TIMES]
    async for runs, (actor, _) in _walk(records, FindRuns("", "", None, statuses), statuses, None):
        await asyncio.sleep(0)
        for run in runs:
            if run.status in statuses and not await records.recorded(
                actor, failure_flags.failure_flag_of(actor, run).name
            ):
                await _add_flag(records, actor, run.id)
    complete = Change(
        failure_flags.VERDICT, verdict.epoch, verdict.version, verdict.version + 1, failure_flags.COMPLETE
    )
    await records.commit(ChangeSet([complete]))


async def _add_flag(records: Records, actor: AddressableReference, run_id: str) -> None:
    """Save the failure flag of a failed or paused run: the scheduled call by which listings find the run.

    This does not activate the run's actor. If the actor changes before the commit, try again a few times.
    """
    for attempts_left in reversed(range(_MAX_FLAG_ATTEMPTS)):
        [actors] = await records.read([GetActors([actor])])
        [saved] = cast(ActorPage, actors).actors
        runs = _runs_in(await latest_rows(records, actor, partial(GetRows, space=RUNS, keys=[run_id.encode()])))
        later = [failure_flags.failure_flag_of(actor, run) for run in runs if run.status in failure_flags.FLAG_TIMES]
        if not later:
            return
        try:
            await records.commit(ChangeSet([Change(actor, saved.epoch, saved.version, saved.version, later=later)]))
            return
        except CommitRefused:
            if not attempts_left:
                raise


# ---------------------------------------------------------------- pages


async def _page_of(source: AsyncIterator[_Read], asked: FindRuns, wanted: Collection[str]) -> tuple[RunPage, int]:
    """Collect one page of the runs in `source` that match the request. Return it with the number of reads it took."""
    limit = min(asked.limit or _PAGE, _PAGE)
    listed: list[tuple[AddressableReference, RunRow]] = []
    reads = 0
    async for runs, following in source:
        for run in runs:
            is_visible = not asked.launcher or run.is_launched_by(asked.launcher)
            if run.status in wanted and asked.method in ("", run.method) and is_visible and not run.is_claim:
                if len(listed) == limit:
                    return (listed, _cursor(_Position(following.actor, run.id.encode()))), reads
                listed.append((following.actor, run))
        reads += 1
        if reads > _READS:
            return (listed, _cursor(following)), reads
        await asyncio.sleep(0)
    return (listed, ""), reads


async def _read_all(sources: Iterable[_Source]) -> AsyncIterator[_Read]:
    """Yield the runs of these actors, in order."""
    for batch in _batches(sources):
        first_reads = await gather(*(source.read(source.start.key) for source in batch))
        for source, first_read in zip(batch, first_reads, strict=True):
            runs, key = first_read
            yield _Read(runs, _Position(source.start.actor, key))
            while key != _END:
                runs, key = await source.read(key)
                yield _Read(runs, _Position(source.start.actor, key))


def _batches(sources: Iterable[_Source]) -> Iterator[list[_Source]]:
    """Split the actors in `sources` into batches. A batch ends at the latest when its actors' runs fill a page."""
    batch = []
    size = 0
    for source in sources:
        batch.append(source)
        size += source.size
        if size >= _PAGE or len(batch) == _AT_ONCE:
            yield batch
            batch = []
            size = 0
    yield batch


def _cursor(position: _Position) -> str:
    return urlsafe_b64encode(json.dumps([actor_to_text(position.actor), position.key.hex()]).encode()).decode()


def _position(cursor: str) -> _Position:
    try:
        actor, key = json.loads(urlsafe_b64decode(cursor))
        return _Position(actor_from_text(actor), bytes.fromhex(key))
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ParseError(f"{quote(cursor)!r} is no cursor of a listing of runs") from error


def _runs_in(page: RowPage) -> list[RunRow]:
    return [RunRow.read(data) for _, data in page.rows if data is not None]


# ---------------------------------------------------------------- following flags


async def _order_of_actors(records: Records) -> Callable[[AddressableReference], bytes]:
    """Return a sort key function that orders actors as this store's scans do."""
    [page] = await records.read([ScanActors(failure_flags.VERDICT.addressable_type, with_records=False)])
    encode = key_of if cast(ActorPage, page).is_by_id else str.encode
    return lambda actor: encode(actor_to_text(actor))


def _read_flagged(
    records: Records, flagged: Sequence[tuple[AddressableReference, list[bytes]]]
) -> AsyncIterator[_Read]:
    async def read(actor: AddressableReference, keys: list[bytes], start: bytes) -> tuple[Sequence[RunRow], bytes]:
        left = keys[keys.index(start) :]
        page = await latest_rows(records, actor, partial(GetRows, space=RUNS, keys=left[:_PAGE]))
        has_more = 0 < len(page.rows) < len(left)  # a deleted actor has no rows
        return _runs_in(page), left[len(page.rows)] if has_more else _END

    return _read_all(
        _Source(_Position(actor, keys[0]), len(keys), partial(read, actor, keys)) for actor, keys in flagged if keys
    )


# ---------------------------------------------------------------- walking the actors


async def _walk(
    records: Records, asked: FindRuns, wanted: Collection[str], start: _Position | None
) -> AsyncIterator[_Read]:
    """Scan the saved actors, and yield their workflow runs in batches, one batch for each read of the store.

    The batches may contain runs that do not match `asked`, so the caller must still filter them.
    """
    space = RUNS if any(status in ENDED for status in wanted) else OPEN

    def source(position: _Position, size: int = _PAGE, epoch: int = 0) -> _Source:
        read = partial(_runs_of, records, position.actor, epoch=epoch, space=space, run_id=asked.run_id)
        return _Source(position, size, read)

    if asked.actor is not None:
        start = _Position(asked.actor, b"" if start is None else start.key)
    if start is not None and start.key != _END:
        async for read in _read_all([source(start)]):
            yield read
    if asked.actor is not None:
        return
    async for actors in _actor_pages(records, asked.actor_type, None if start is None else start.actor):
        sizes = zip(actors, await _count_runs(records, actors, space, asked.run_id), strict=True)
        sources = [source(_Position(saved.actor, b""), size, saved.epoch) for saved, size in sizes if size]
        async for read in _read_all(sources):
            yield read
        yield _Read((), _Position(actors[-1].actor, _END))


async def _actor_pages(
    records: Records, only_type: str, last: AddressableReference | None
) -> AsyncIterator[list[SavedActor]]:
    """Yield pages of saved actors, beginning after the actor `last`.

    If `only_type` is not empty, only actors of that type are included. Otherwise one page may have actors of several
    types.
    """
    types_after = records.types_after
    first_type = only_type if last is None else last.addressable_type
    types = [first_type] if first_type else [*await types_after("", _PAGE)]
    while types:
        scans = [ScanActors(name, after=last, limit=_PAGE) for name in types[: _AT_ONCE if last is None else 1]]
        answers = await gather(*(records.read([scan]) for scan in scans))
        actors: list[SavedActor] = []
        last = None
        for [page] in cast("list[list[ActorPage]]", answers):
            actors += page.actors
            if page.has_more:
                last = actors[-1].actor
                break
            del types[0]
        if actors:
            yield actors
        if not types and not only_type:
            types = [*await types_after(scans[-1].actor_type, _PAGE)]


async def _count_runs(records: Records, actors: Sequence[SavedActor], space: str, run_id: str) -> list[int]:
    """Return the number of runs of each actor, by counting its rows in the group of rows that is named `space`.

    With a `run_id`, count only the run with that id, so that each number is 0 or 1.
    """
    question = partial(GetRows, space=space, keys=[run_id.encode()] if run_id else [])
    try:
        pages = cast("list[RowPage]", await records.read([question(saved.actor, saved.epoch) for saved in actors]))
    except CommitRefused:  # an actor was activated meanwhile
        pages = await gather(*(latest_rows(records, saved.actor, question, saved.epoch) for saved in actors))
    if run_id:
        return [sum(data is not None for _, data in page.rows) for page in pages]
    return [_PAGE if page.count is None else page.count for page in pages]


async def _runs_of(
    records: Records, actor: AddressableReference, start: bytes, *, epoch: int, space: str, run_id: str
) -> tuple[Sequence[RunRow], bytes]:
    """Read one batch of an actor's runs from the store, beginning at the row key `start`.

    With a `run_id`, read only that run.

    Returns:
        The runs, and the row key at which the next batch begins. That key is `_END` after the last batch.
    """
    end = None
    if run_id:
        start = max(start, run_id.encode())
        end = run_id.encode() + b"\0"
    page = await latest_rows(records, actor, partial(ScanRows, space=space, start=start, end=end, limit=_PAGE), epoch)
    has_more = page.has_more
    if space == OPEN and page.rows:
        page = await latest_rows(
            records, actor, partial(GetRows, space=RUNS, keys=[key for key, _ in page.rows]), epoch
        )
    return _runs_in(page), page.rows[-1][0] + b"\0" if page.rows and (has_more or page.has_more) else _END
