"""Lets the commit of a step's transaction also save what the code does next: its new requests, or its end.

For that the code gets the result before it is durable, as it gets a method's. This cannot be taken back, so it is only
for a commit that nothing but a fault can stop. After such a fault the run begins again from its rows.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextvars import Context
from dataclasses import replace

from orbit_lite._actors.turns.writers import Turns
from orbit_lite._actors.workflows.stops import STOPPED
from orbit_lite.errors import CommitRefused
from orbit_lite.model import ChangeSet
from orbit_lite.model._limits import extent_of

_log = logging.getLogger("orbit_lite.actors")

#: The rows and scheduled calls, and the bytes, of a transaction that leaves room for a run's next rows.
_MOST_ITEMS, _MOST_BYTES = 10_000, 1_000_000


def may_extend(turns: Turns, changes: ChangeSet) -> bool:
    """Return whether a transaction's commit has room, only a fault can stop it, and nothing must come right after."""
    own = turns.activation
    if changes.nested or own.state is None or own.has_written() or turns.host.mailbox.depth:
        return False
    items = size = 0
    for change in changes.changes:
        extent = extent_of(change)
        items, size = items + extent.calls + extent.rows, size + extent.size
        if extent.problem or any(name.startswith(STOPPED) for name in change.cancelled):
            return False
        if extent.has_rows and any(key.is_unique or key.is_reserved for key in change.index_keys):
            return False
    return items <= _MOST_ITEMS and size <= _MOST_BYTES


def commit_with(turns: Turns, changes: ChangeSet, write: Callable[[], None]) -> asyncio.Future[None]:
    """Commit a transaction that holds the actor, with what a function writes. It fails as `Records.commit` does."""
    own = turns.activation
    try:
        Context().run(write)
    except Exception as error:  # noqa: BLE001  # the transaction must end, or it keeps its locks
        _log.warning("a step of %s runs again, because its commit cannot take more: %r", own.actor, error)
        refusal = turns.host.loop.create_future()
        refusal.set_exception(CommitRefused(str(error)))
        return refusal
    own.keep(own.state)
    extended = [own.change(one.answers, one.repeated) if one.actor == own.actor else one for one in changes.changes]
    return asyncio.ensure_future(turns.records.commit(replace(changes, changes=extended)))
