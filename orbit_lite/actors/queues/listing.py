"""Reads what queues have saved, for operators and for runs. It activates no actor, and may raise OrbitError."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Any, NamedTuple, cast

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.queues.declaring import QUEUE_TYPE, Limits, Queue, limits_of
from orbit_lite.actors.queues.rows import AGES, HOLDERS, SUMMARY, Summary
from orbit_lite.actors.runs.layout import QUEUE
from orbit_lite.actors.runs.links import Ticket
from orbit_lite.actors.runs.reading import latest_rows
from orbit_lite.actors.store.keys import after
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.model.records import Records
from orbit_lite.model.rows import ActorPage, GetRows, ScanActors, ScanRows


class _SavedQueue(NamedTuple):
    summary: Summary
    oldest_wait_ms: int


async def holds_slot(records: Records, ticket: Ticket) -> bool:
    """Return whether the saved rows of a ticket's queue show that the ticket holds a slot."""
    return await _first_saved(records, ticket.queue, HOLDERS.name + ticket.id) is not None


async def is_known(records: Records, ticket: Ticket) -> bool:
    """Return whether the saved rows of a ticket's queue show that the ticket waits or holds a slot."""
    return await _first_saved(records, ticket.queue, AGES.name + ticket.id, HOLDERS.name + ticket.id) is not None


async def is_paused(records: Records, queue: str) -> bool:
    """Return whether an operator has paused a queue."""
    data = await _first_saved(records, queue, SUMMARY.name)
    return data is not None and SUMMARY.parse(json.loads(data)).is_paused


async def holder_types(records: Records, queue: str) -> set[str]:
    """Return the actor types of the runs that hold a queue's slots.

    Only one page of rows is read from the store. So if many runs hold slots, only the oldest are considered.
    """
    prefix = HOLDERS.name.encode()
    query = partial(ScanRows, space=QUEUE, start=prefix, end=after(prefix))
    page = await latest_rows(records, AddressableReference.of(QUEUE_TYPE, queue), query)
    holders = [HOLDERS.parse(json.loads(data)) for _, data in page.rows if data]
    return {actor_from_text(holder.ticket.actor).addressable_type for holder in holders}


async def _first_saved(records: Records, queue: str, *keys: str) -> bytes | None:
    """Return the value of the first of these keys that exists among a queue's saved rows, or None."""
    query = partial(GetRows, space=QUEUE, keys=[key.encode() for key in keys])
    page = await latest_rows(records, AddressableReference.of(QUEUE_TYPE, queue), query)
    return next((data for _, data in page.rows if data), None)


async def list_queues(records: Records, declared: Mapping[str, Queue]) -> list[dict[str, Any]]:
    """Describe each queue that the store has, or that this node's code declares. The list is sorted by name.

    Each description is a dict with the fields of the protobuf message `RunQueue`.
    """
    queues = dict.fromkeys(declared, _SavedQueue(Summary(), 0))
    actors = [actor async for actor in _queue_actors(records)]
    saved = await gather(*(_read_queue(records, actor) for actor in actors))  # they share their round trips
    queues.update(zip((str(actor.key.value) for actor in actors), saved, strict=True))
    listing = []
    for name in sorted(queues):
        summary, oldest_wait_ms = queues[name]
        # A queue saves new limits only in its next turn.
        limits = limits_of(declared[name]) if name in declared else summary.limits
        listing.append(
            {
                "name": name,
                "is_paused": summary.is_paused,
                "depth": summary.depth,
                "running": summary.running,
                "oldest_wait_ms": oldest_wait_ms,
                "limits": _describe(limits),
            }
        )
    return listing


async def _queue_actors(records: Records) -> AsyncIterator[AddressableReference]:
    last = None
    has_more = True
    while has_more:
        [page] = cast("list[ActorPage]", await records.read([ScanActors(QUEUE_TYPE, after=last)]))
        has_more = page.has_more
        for saved in page.actors:
            last = saved.actor
            yield last


async def _read_queue(records: Records, actor: AddressableReference) -> _SavedQueue:
    """Read a queue's summary from the store, and how long its oldest waiting run has waited.

    Both come from the queue's first two rows.
    """
    summary = Summary()
    oldest_wait_ms = 0
    page = await latest_rows(records, actor, partial(ScanRows, space=QUEUE, limit=2))
    for key, data in page.rows:
        group = key[:1].decode()
        if data and group == SUMMARY.name:
            summary = SUMMARY.parse(json.loads(data))
        elif data and group == AGES.name:
            oldest_wait_ms = max(0, records.now() - AGES.parse(json.loads(data)))
    return _SavedQueue(summary, oldest_wait_ms)


def _describe(limits: Limits) -> str:
    return " ".join(f"{name}={limit}" for name, limit in limits.items() if limit and name != "name")
