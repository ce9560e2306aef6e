"""Writes exports: consistent snapshots of the saved actors, taken from a running node or directly from a store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from itertools import chain
from typing import Final, TypeVar

from orbit_lite.actors.admin.lines import Loss, end_line, line_of, loss_line, start_line
from orbit_lite.actors.admin.records import OWN_TYPES
from orbit_lite.actors.layouts import LAYOUTS
from orbit_lite.actors.store.dump import Part, Snapshot, parts_of
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.ports import Store
from orbit_lite.actors.store.sqlite.salvage.folder import Salvaged
from orbit_lite.actors.store.sqlite.snapshot import reading
from orbit_lite.actors.store.sqlite.tables import SqliteTables
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.rows import size_of
from orbit_lite.raft.driver import unix_ms
from orbit_proto.orbit import lite

_T = TypeVar("_T")

#: The bytes after which a chunk or a batch of parts ends, and the overhead that is counted for each part.
_CHUNK: Final = 1 << 18
_PER_PART: Final = 250
TRANSACTION: Final = "the transaction"


def chunks_of(
    opening: AbstractContextManager[Snapshot], types: Collection[str] = (), actors: Collection[str] = ()
) -> Generator[lite.ExportChunk, None, None]:
    """Yield a whole export in chunks, from its first line to its last. This blocks. Raises OrbitError.

    Args:
        opening: opens the snapshot to read; the result of `Store._snapshot`.
        types: the actor types to export. If this and `actors` are empty, all actors are exported.
        actors: single actors to export, as `actor_to_text` writes them.
    """
    count, start = 0, start_line(unix_ms(), is_selection=bool(types or actors))
    for batch in _batches(opening, types, actors):
        count += sum(part.number == 1 for part in batch)
        yield lite.ExportChunk(start + b"".join(map(line_of, batch)), count)
        start = b""
    yield lite.ExportChunk(start + end_line(count), count)


def losses_in(salvaged: Salvaged, types: Collection[str], actors: Collection[str]) -> list[Loss]:
    """Return the losses of a damaged store that affect these types and actors, or all if both are empty."""
    losses = [Loss(problem) for problem in salvaged.losses]
    for text, problem in sorted(salvaged.damaged.items()):
        actor = actor_from_text(text)
        is_chosen = not (types or actors) or actor.addressable_type in types or text in actors
        if is_chosen and actor.addressable_type not in OWN_TYPES:
            losses.append(Loss(problem, actor))
    return losses


def salvaged_chunks(
    salvaged: Salvaged, types: Collection[str], actors: Collection[str]
) -> Generator[lite.ExportChunk, None, None]:
    """Yield, in chunks, an export of the data that was salvaged from a store.

    If any data is lost, the export is labelled as partial, and begins with lines that describe the losses.
    """
    opening = partial(reading, partial(SqliteTables, salvaged.path))
    losses = losses_in(salvaged, types, actors)
    if not losses:
        yield from chunks_of(opening(), types, actors)
        return
    yield lite.ExportChunk(start_line(unix_ms(), is_selection=bool(types or actors), is_partial=True))
    with opening() as snapshot:
        for loss in losses:
            remains = [] if loss.actor is None else parts_of(snapshot, (), [actor_to_text(loss.actor)])
            for part in remains:
                yield lite.ExportChunk(loss_line(loss, part))
            if loss.actor is None:
                yield lite.ExportChunk(loss_line(loss, None))
    damaged = {loss.actor for loss in losses}
    count = 0
    for batch in _batches(opening(), types, actors):
        # A named actor without data may be one of the lost, and its line would delete it.
        intact = [part for part in batch if part.actor not in damaged and not part.is_empty]
        count += sum(part.number == 1 for part in intact)
        yield lite.ExportChunk(b"".join(map(line_of, intact)), count)
    yield lite.ExportChunk(end_line(count, is_partial=True), count)


def _batches(
    opening: AbstractContextManager[Snapshot],
    types: Collection[str],
    actors: Collection[str],
    hidden: Collection[str] = OWN_TYPES,
) -> Generator[list[Part], None, None]:
    batch, size = [], 0
    with opening as snapshot:
        for part in parts_of(snapshot, types, actors):
            if part.actor.addressable_type not in hidden:
                batch.append(part)
                size += _PER_PART + len(part.state or b"") + sum([len(call.arguments) + 50 for call in part.calls])
                size += sum([size_of(space.rows) for space in part.spaces.values()])
                if size >= _CHUNK:
                    yield batch
                    batch, size = [], 0
    if batch:
        yield batch


def exported_chunks(
    journal: Journal, store: Store, types: Collection[str] = (), actors: Collection[str] = ()
) -> AsyncGenerator[lite.ExportChunk, None]:
    """Yield, in chunks, an export that includes every acknowledged change. Raises OrbitError.

    The caller must close the generator.
    """
    return _in_thread(journal, lambda: chunks_of(store._snapshot(), types, actors))


def exported_parts(
    journal: Journal, store: Store, types: Collection[str] = (), actors: Collection[str] = ()
) -> AsyncGenerator[list[Part], None]:
    """Yield the saved data of actors in batches, from a snapshot of the store. The caller must close the generator.

    The snapshot includes every change whose commit has been acknowledged. It has the layouts of types only if they are
    asked for by name, and none of the nodes' other records.
    """
    hidden = OWN_TYPES - {LAYOUTS} if types or actors else OWN_TYPES
    return _in_thread(journal, lambda: _batches(store._snapshot(), types, actors, hidden))


def kept_answers(journal: Journal, store: Store) -> AsyncGenerator[lite.ScanSavedResponse, None]:
    """Yield, in batches, the saved answers of calls. The store saves them so that a retried call need not run again.

    Each answer comes with a note that says which method was called; see `Snapshot.answers`.

    After the answers come the saved results of transactions. A transaction belongs to no actor, so each result appears
    as the answer of a made-up actor of the type `TRANSACTION`. The caller must close the generator.
    """

    def batches(opening: AbstractContextManager[Snapshot]) -> Generator[lite.ScanSavedResponse, None, None]:
        batch, size = [], 0
        with opening as snapshot:
            outcomes = ((f"{TRANSACTION}:s:{id}", id, text, "") for id, text in snapshot.outcomes())
            for actor, call, text, note in chain(snapshot.answers(), outcomes):
                batch.append(lite.RecordChange(actor, answers=[call, text, "", note]))
                if (size := size + _PER_PART + len(text)) >= _CHUNK:
                    yield lite.ScanSavedResponse(batch)
                    batch, size = [], 0
        yield lite.ScanSavedResponse(batch)

    return _in_thread(journal, lambda: batches(store._snapshot()))


async def _in_thread(journal: Journal, begin: Callable[[], Generator[_T, None, None]]) -> AsyncGenerator[_T, None]:
    await journal.read([], is_fresh=True)
    items, thread = begin(), ThreadPoolExecutor(1, "export")
    try:
        while (item := await asyncio.wrap_future(thread.submit(next, items, None))) is not None:
            yield item
    finally:
        thread.submit(items.close)
        thread.shutdown(wait=False)
