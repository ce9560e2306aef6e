"""Keeps the order of the calls that wait for the placement of one actor.

Each call looks up the actor's home by itself, with its own time limit and its own errors. The lookups may end in any
order, so a call whose actor runs here then waits for the earlier calls.

Most calls that find their actor active skip the lookup, and may overtake these. If they had to queue too, busy callers
would never let the queue end. A node's own streams never skip it, so they wait for the lookups that still run.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from orbit_lite.actors.call import ActorCall
from orbit_lite.model import AddressableReference


class Seekers:
    """The calls that look for their actor's home, in a queue for each actor."""

    def __init__(self) -> None:
        #: Each call has the future for which it last waited, if any.
        self._queues: dict[AddressableReference, OrderedDict[ActorCall, asyncio.Future[None] | None]] = {}

    def add(self, call: ActorCall) -> None:
        """Put a call at the end of its actor's queue. `remove` must follow."""
        self._queues.setdefault(call.reference, OrderedDict())[call] = None

    def is_first(self, call: ActorCall) -> bool:
        """Return whether all earlier calls have left the queue."""
        return next(iter(self._queues[call.reference])) is call

    async def wait(self, call: ActorCall) -> None:
        """Wait until the earlier calls have ended their lookups. They may still be in the queue then."""
        woken = self._queues[call.reference][call] = asyncio.get_running_loop().create_future()
        await woken

    def remove(self, call: ActorCall) -> None:
        """Take a call out of its queue. Wake all waiting calls at the front, so that they go on in one loop turn."""
        queue = self._queues[call.reference]
        del queue[call]
        if not queue:
            del self._queues[call.reference]
        for woken in queue.values():
            if woken is None or woken.done():
                return
            woken.set_result(None)
