"""Gives a scheduled method and a job a time that is the same in each of their runs.

A repeating call keeps its time while that round is retried, also by an operator. Otherwise the next round has its own.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from orbit_lite.actors.call import current_call
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workers import worker_due
from orbit_lite.model.records import delivery_of

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def due_time() -> datetime:
    """Return the time in UTC at which the running scheduled call or job first became due.

    It is the same in each retry, and after a crash. So pass it to other actors in place of the present time. A
    repeating call keeps it while that round is retried; otherwise the next time has its own. It also works in a step
    that is a plain function.

    Raises TypeError anywhere else, also in the actors that such code calls.
    """
    due = current_due()
    if due is None:
        raise Misuse("`due_time()` works only in a scheduled method, a job, or a step that is a plain function")
    return _EPOCH + timedelta(milliseconds=due)


def current_due() -> int | None:
    """Return the `due_time` in Unix milliseconds, or None if the running code has none."""
    call = current_call.get()
    if call is None:
        return worker_due.get()
    delivery = delivery_of(call.id)
    return call.due if delivery is None else delivery[1]
