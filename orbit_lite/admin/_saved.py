"""Reads what actors have saved, page by page, while they go on running. It activates none.

Each page is of one moment, and a walk over many pages is not.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from orbit_lite.errors import ClusterError, CommitRefused, quote
from orbit_lite.model import AddressableReference, Records
from orbit_lite.model._rows import ActorPage, GetActors, GetRows, RowPage, ScanRows

__all__ = ["latest_rows"]

#: Attempts to read the rows of an actor that is activated again and again.
_ATTEMPTS: Final = 10


async def latest_rows(
    records: Records, actor: AddressableReference, question: Callable[..., GetRows | ScanRows]
) -> RowPage:
    """Return rows of an actor's latest activation. question: takes the actor and its epoch. Raises OrbitError."""
    for _ in range(_ATTEMPTS):
        [saved] = cast(ActorPage, (await records.read([GetActors([actor])]))[0]).actors
        if not saved.version:
            return RowPage(0, 0, ())
        with suppress(CommitRefused):
            return cast(RowPage, (await records.read([question(actor, saved.epoch)]))[0])
    raise ClusterError(f"{quote(str(actor))} is activated again and again: try once more", retryable=True)
