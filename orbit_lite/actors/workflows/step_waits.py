"""Lets a waiting step lend its run's queue slots to the runs that it waits for, so that those runs can begin."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, TypeAlias

from orbit_lite.actors.backlog.waits import Waits, current_waits
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.system_methods import SystemMethods
from orbit_lite.actors.workflows.keyed_calls import ONCE
from orbit_lite.model import AddressableReference, JsonText
from orbit_lite.model.messages import WORKFLOW

#: How the lower layers of the actor system treat the methods that `workflow_calls` adds.
SYSTEM_METHODS = SystemMethods(
    driving=frozenset([WORKFLOW]),
    waiting=("$wait",),
    starting=("$start",),
    stopping=("$cancel", "$terminate"),
    wrapping=ONCE,
    built_in_types=frozenset([QUEUE_TYPE]),
)

#: A run, by its actor and id, or a call that may lead to runs on other nodes.
Awaited: TypeAlias = tuple[AddressableReference, str] | ActorCall
_Send: TypeAlias = Callable[..., Awaitable[JsonText]]


class StepWaits(Waits):
    """Tracks the actor calls that one attempt at a workflow step is waiting for.

    A queue limits how many runs are active, by giving each active run one of its *slots*. The step may call an actor
    that in turn waits for a second run. If that run needs the slot which the step's own run occupies, it could never
    begin. So while the step waits, it lends the slots of its own run to the second run.
    """

    #: `activation.lending.keep_lending` for the step's run; None: it has no slots.
    lend: Callable[[Awaited], Future[None]] | None = None
    #: Records that the attempt has read its `step_key()`.
    on_key_read: Callable[[], None] | None = None

    def send(self, call: ActorCall, send: _Send, timeout: float) -> Coroutine[Any, Any, JsonText]:
        """Send an actor call that a step makes. If the call waits for another run, lend it the step's queue slots.

        A slot is a run's permission to be active in a queue. No slots are lent here in two cases:

        - The call does nothing but wait for a run. The code that makes such a call lends the slots itself.
        - The call is part of a transaction, where waiting for a run is not possible.
        """
        note_key_read()  # no reply says whether an actor on another node has read the key
        if self.lend is None or call.transaction or SYSTEM_METHODS.only_waits(call.method):
            return super().send(call, send, timeout)
        return self._send_lending(call, send, timeout)

    async def _send_lending(self, call: ActorCall, send: _Send, timeout: float) -> JsonText:
        with lending(call):
            return await super().send(call, send, timeout)

    def close(self) -> None:
        """Note that the attempt at the step has ended.

        Code that outlives the attempt can then no longer lend the run's queue slots to other runs. Its calls of
        `step_key()` are no longer recorded either.
        """
        self.lend = None
        self.on_key_read = None
        super().close()


def note_key_read() -> None:
    """Record that the current workflow step may have passed its idempotency key to an outside service.

    That key is the value of `step_key()`. Outside a step, this does nothing. Any thread may call it.
    """
    waits = current_waits.get()
    record = waits.on_key_read if isinstance(waits, StepWaits) else None
    if record is not None:
        record()


@contextmanager
def lending(awaited: Awaited) -> Iterator[None]:
    """Inside the `with` block, let the run that the current step waits for use the queue slots of the step's own run.

    A slot is a run's permission to be active in a queue that limits concurrency. Without the loan, the awaited run
    might never begin. Outside a step, or if the step's run has no slots, this does nothing.

    Args:
        awaited: the run that the step waits for, or an actor call that may in turn wait for a run.
    """
    waits = current_waits.get()
    if not isinstance(waits, StepWaits) or waits.lend is None:
        yield
        return
    offers = waits.lend(awaited)
    try:
        yield
    finally:
        offers.cancel()
