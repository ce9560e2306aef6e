"""`await self.other_workflow()` in a workflow's code, if the other one has a queue.

The call stays a part of its run, so arguments, exceptions and signals behave as without a queue. It only waits for a
slot first, in a request of the kind "slot". This module does no I/O; `claims` gets the slots.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from orbit_lite._actors.registry import actor_type_of
from orbit_lite._actors.workflows.declaring import DECLARATION
from orbit_lite._values.methods import Method

if TYPE_CHECKING:
    from orbit_lite._actors.runs.rows import RunRow
    from orbit_lite._actors.workflows.replay.history import Request

Body = Callable[[], Awaitable[Any]]

#: The request of the innermost such call around the running code.
_current_call: ContextVar[Request | None] = ContextVar("orbit_lite.queued_call", default=None)
#: Whether the running code is inside the run's own method. A decorator around that may call it several times.
_is_in_method: ContextVar[bool] = ContextVar("orbit_lite.in_workflow_method", default=False)


@dataclass(slots=True)
class QueuedCall:
    """The `work` of a slot's request. claim: its row in the queue, once the execution has read or written that."""

    is_open: bool = True
    claim: RunRow | None = None


def call_around(request: Request) -> Request | None:
    """Return the slot's request of the innermost open call in which a step, a child or a slot was asked for."""
    call = None if request.context is None else request.context.get(_current_call)
    if call is None or call.work.is_open:
        return call
    return call_around(call)  # a task has outlived its call


def slot_holder(request: Request, run: RunRow) -> RunRow:
    """Return the claim in whose slot a step or a child works, or else its run."""
    call = call_around(request)
    claim: RunRow | None = None if call is None else call.work.claim
    return claim or run


class OwnCalls:
    """The calls of one replay. changed: the requests of the calls whose claims need an update."""

    def __init__(self, instance: object, method: Method) -> None:
        self.changed: dict[Request, None] = {}
        self._class = type(instance)
        self._declaration = getattr(method.function, DECLARATION, None)

    def is_main(self, declaration: object) -> bool:
        """Return whether a call is that of the run's own method, for which the run itself holds the slot."""
        return declaration is self._declaration and not _is_in_method.get()

    def method_of(self, declaration: object) -> Method | None:
        """Return None for an overridden workflow: through `super()` it is a part of the one that overrides it."""
        actor_type = actor_type_of(self._class)
        for method in actor_type.methods.values() if actor_type else ():
            if getattr(method.function, DECLARATION, None) is declaration:
                return method
        return None

    async def run_main(self, body: Body) -> Any:
        """Run the body of the run's own method."""
        _is_in_method.set(True)
        try:
            return await body()
        finally:
            _is_in_method.set(False)

    async def run_in_slot(self, request: Request, submit: Callable[[Request], Awaitable[Any]], body: Body) -> Any:
        """Wait for the slot of a request, and hold it while the body of a workflow runs."""
        request.work = QueuedCall()
        outer = _current_call.get()
        self.changed[request] = None
        try:
            await submit(request)
            _current_call.set(request)
            return await body()
        finally:
            request.work.is_open = False
            self.changed[request] = None
            _current_call.set(outer)
