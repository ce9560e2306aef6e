"""Reads the queues from the store. It activates no actor."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, cast

from orbit_lite._actors.queues.declaring import QUEUE_TYPE, Queue
from orbit_lite._actors.queues.line import AGES, SUMMARY, Summary
from orbit_lite._actors.runs.reading import latest_rows
from orbit_lite._actors.runs.spaces import QUEUE
from orbit_lite.model import AddressableReference, Records
from orbit_lite.model._rows import ActorPage, GetRows, ScanActors, ScanRows


async def saved_row(records: Records, queue: str, *keys: str) -> Any:
    """Return the value of the first of these rows that a queue has, or None. Raises OrbitError."""
    question = partial(GetRows, space=QUEUE, keys=[key.encode() for key in keys])
    page = await latest_rows(records, AddressableReference.of(QUEUE_TYPE, queue), question)
    return next((json.loads(data) for _, data in page.rows if data), None)


async def list_queues(records: Records, declared: Mapping[str, Queue]) -> list[dict[str, Any]]:
    """Return the fields of `RunQueue` for each queue that is saved or declared. Raises OrbitError."""
    limits = {name: vars(queue) for name, queue in declared.items()}  # a queue saves new ones only in its next turn
    found = dict.fromkeys(declared, (Summary(), 0))
    last, has_more = None, True
    while has_more:
        [page] = cast("list[ActorPage]", await records.read([ScanActors(QUEUE_TYPE, after=last)]))
        has_more = page.has_more
        for last in (one.actor for one in page.actors):
            first = await latest_rows(records, last, partial(ScanRows, space=QUEUE, limit=2))
            groups = {key[:1].decode(): json.loads(data) for key, data in first.rows if data}
            wait = max(0, records.now() - groups[AGES]) if AGES in groups else 0
            found[str(last.key.value)] = Summary(**groups.get(SUMMARY, {})), wait
    return [
        {
            "name": name,
            "is_paused": one.is_paused,
            "depth": one.depth,
            "running": one.running,
            "oldest_wait_ms": wait,
            "limits": " ".join(
                f"{key}={to}" for key, to in limits.get(name, one.limits).items() if to and key != "name"
            ),
        }
        for name, (one, wait) in sorted(found.items())
    ]
