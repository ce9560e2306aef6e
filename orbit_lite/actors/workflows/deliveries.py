"""Gives the scheduled calls that drive runs and queues other delivery rules than the calls that programs schedule."""

from __future__ import annotations

from typing import Final

from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.scheduled import deliveries
from orbit_lite.actors.scheduled.deliveries import SavedCall, Treatment
from orbit_lite.actors.workflows.actions import operation_in
from orbit_lite.actors.workflows.keyed_calls import has_key
from orbit_lite.model.messages import WORKFLOW

#: The prefix of a queue's actor, as text. A type's name has no colon.
_QUEUE = f"{QUEUE_TYPE}:"
#: The most milliseconds by which runs postpone their own calls, unless the node has a backlog.
_MAX_WAIT: Final = 15_000
#: The operations of the calls that are due at once or soon, and do no harm if they come early.
_SHORT: Final = frozenset({"recover", "child", "children", "signal", "inbox", "claims", "stop"})


def is_paused_run(call: SavedCall) -> bool:
    """Return whether a scheduled call only serves to list a workflow run as paused.

    Such a call has no due time, so it stays saved and is not delivered.
    """
    return call.method == WORKFLOW and not call.due_ms


class Deliveries(deliveries.Deliveries):
    """Delivers scheduled calls when they are due, with special rules for the calls that drive runs and queues."""

    def _treatment_of(self, actor: str, call: SavedCall) -> Treatment:
        return Treatment(
            is_driver=call.method == WORKFLOW and not has_key(call.method, call.arguments),
            # A queue's tick stays while no node has a queue, since one may come back with runs that need it.
            may_be_dormant=actor.startswith(_QUEUE),
            parked_as="the run is paused" if is_paused_run(call) else "",
        )

    def _longest_wait_of(self, actor: str, call: SavedCall) -> int | None:
        if call.method != WORKFLOW or call.every:
            return None
        if actor.startswith(_QUEUE):
            return 0  # a queue knows itself whether its rate lets a run begin
        is_computed = call.plan_due_ms == call.due_ms
        return _MAX_WAIT if is_computed or operation_in(call.arguments) in _SHORT else None
