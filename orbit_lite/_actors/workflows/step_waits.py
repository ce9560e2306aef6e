"""Lets a waiting step lend its run's queue slots to the runs that it waits for, so that those runs can begin."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, TypeAlias

from orbit_lite._actors.backlog.waits import Waits, current_waits
from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.system_methods import SystemMethods
from orbit_lite.model import AddressableReference, JsonText
from orbit_lite.model.messages import WORKFLOW

#: How the lower layers of the actor system treat the methods that `workflow_calls` adds.
SYSTEM_METHODS = SystemMethods(
    driving=frozenset([WORKFLOW]), waiting=("$wait",), starting=("$start",), stopping=("$cancel", "$terminate")
)

#: A run, by its actor and id, or a call that may lead to runs on other nodes.
Awaited: TypeAlias = tuple[AddressableReference, str] | ActorCall
_Send: TypeAlias = Callable[..., Awaitable[JsonText]]


class StepWaits(Waits):
    """Tracks the actor calls of one attempt at a step, and lends the run's queue slots while the calls wait."""

    #: `activation.lending.keep_lending` for the step's run; None: it has no slots.
    lend: Callable[[Awaited], Future[None]] | None = None
    #: Records that the attempt has read its `step_key()`.
    on_key_read: Callable[[], None] | None = None

    def send(self, call: ActorCall, send: _Send, timeout: float) -> Coroutine[Any, Any, JsonText]:
        """Send a step's call, and lend the run's queue slots to any run that the call waits for.

        A call that only awaits a run is sent as it is, since its caller lends the slots. So is a call in a transaction,
        which cannot await a run.
        """
        note_key_read()  # no reply says whether an actor on another node has read the key
        if self.lend is None or call.transaction or SYSTEM_METHODS.only_waits(call.method):
            return super().send(call, send, timeout)
        return self._send_lending(call, send, timeout)

    async def _send_lending(self, call: ActorCall, send: _Send, timeout: float) -> JsonText:
        with lending(call):
            return await super().send(call, send, timeout)

    def close(self) -> None:
        """Note that the attempt has ended: stop lending slots, and stop recording reads of the `step_key()`."""
        self.lend = None
        self.on_key_read = None
        super().close()


def note_key_read() -> None:
    """In a step, record that its `step_key()` may have reached an outside service. Any thread may call this."""
    waits = current_waits.get()
    record = waits.on_key_read if isinstance(waits, StepWaits) else None
    if record is not None:
        record()


@contextmanager
def lending(awaited: Awaited) -> Iterator[None]:
    """Inside the `with` block, lend the current step's queue slots to the run or call that the step awaits.

    Outside a step, or if the run holds no slots, this does nothing.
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
