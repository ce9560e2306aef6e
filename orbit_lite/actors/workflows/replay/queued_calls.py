"""Makes `await self.other_workflow()` in a workflow's code obey the limits of the other workflow's queue.

The call stays a part of the calling run, so arguments, exceptions and signals behave as without a queue. It only waits
for a slot first, in a request of the kind SLOT. The replay's owner gets the slots from the queue.

If a deploy gives a queue to a workflow that a run calls in a loop, the queue applies from the loop's next round.

The call always inherits `queue_key` and `priority`. A call through `super()` needs no slot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from typing import Any

from orbit_lite.actors.queues.declaring import queue_of
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.declaring import DECLARATION
from orbit_lite.actors.workflows.replay.making import RequestMaker
from orbit_lite.actors.workflows.replay.patches import Patches
from orbit_lite.actors.workflows.replay.requests import QueuedCall, Request
from orbit_lite.actors.workflows.replay.tasks.loop import WorkflowLoop

#: Runs the function that `@workflow` decorates, with its arguments.
Body = Callable[[], Awaitable[Any]]

#: The request for a slot of the innermost queued call around the running code.
_current_call: ContextVar[Request | None] = ContextVar("orbit_lite.queued_call", default=None)
#: Whether the running code is inside the run's own method. A decorator around that may call it several times.
_is_in_method: ContextVar[bool] = ContextVar("orbit_lite.in_workflow_method", default=False)


def call_around(request: Request) -> Request | None:
    """Find the call of a queued workflow inside which the code has made `request`.

    If such calls are nested, take the innermost call that has not ended. Return the request with which that call waits
    for its queue slot, or None if there is no such call.
    """
    call = None if request.context is None else request.context.get(_current_call)
    if call is None or call.queued_call.is_open:
        return call
    return call_around(call)  # a task has outlived its call


def slot_holder(request: Request, run: RunRow) -> RunRow:
    """Return the row that holds the queue slot in which a step or a child run works.

    Inside a call of a queued workflow, that is the call's own row (its slot request). Otherwise it is `run`.
    """
    call = call_around(request)
    if call is None:
        return run
    return call.queued_call.claim or run


class OwnCalls:
    """Runs the calls that a workflow's code makes to other workflows of its own actor, in one replay.

    If the called workflow has a queue, the call first waits for a slot in that queue.

    Args:
        main: the run's own workflow method.
        methods: all methods of the actor's type.
        loop: the event loop that runs the code.
        maker: creates the requests for slots.
        patches: remembers the point in the run from which its calls wait for slots. A deploy may add or remove a queue,
            and the part of the run before that point must still replay as it ran.
        may_queue: False if no call may newly start to use a queue, since none is declared.
    """

    def __init__(
        self,
        main: Method,
        methods: Mapping[str, Method],
        loop: WorkflowLoop,
        maker: RequestMaker,
        patches: Patches,
        *,
        may_queue: bool,
    ) -> None:
        #: The requests of the calls whose rows in their queues need an update. The replay's owner empties it.
        self.changed: dict[Request, None] = {}
        self._main_declaration = getattr(main.function, DECLARATION, None)
        self._methods = methods
        self._loop = loop
        self._maker = maker
        self._patches = patches
        self._may_queue = may_queue
        self._may_have_slots = may_queue or bool(patches.starts)

    def call(self, declaration: object, body: Body) -> Awaitable[Any]:
        """Return an awaitable that runs a workflow method which the code has called on its own actor.

        If that workflow has a queue, the awaitable may first wait for a slot in the queue.

        Args:
            declaration: the object by which `@workflow` identifies the called method.
            body: starts the method's code.
        """
        if not self._may_have_slots:
            return body()
        if declaration is self._main_declaration and not _is_in_method.get():
            return _run_main(body)  # the run itself holds the slot
        method = self._method_of(declaration)
        if method is None or not self._needs_slot(method):
            return body()
        return self._run_in_slot(self._maker.make(StepKind.SLOT, method.name), body)

    def _method_of(self, declaration: object) -> Method | None:
        """Return the actor's workflow method that `declaration`, an object which `@workflow` has created, identifies.

        Return None if a subclass overrides that method. The overridden method is then being called through `super()`,
        and counts as a part of the workflow that overrides it.
        """
        for method in self._methods.values():
            if getattr(method.function, DECLARATION, None) is declaration:
                return method
        return None

    def _needs_slot(self, method: Method) -> bool:
        patch = f"$queue of {method.name}"
        has_queue = self._may_queue and queue_of(method) is not None
        if not has_queue and patch not in self._patches.starts:
            return False
        return self._patches.applies(patch, self._loop.branch)

    async def _run_in_slot(self, request: Request, body: Body) -> Any:
        """Wait until a queue grants the slot that `request` asks for, and then run the called workflow, `body`.

        The slot is held until `body` has ended.
        """
        call = QueuedCall()
        request.work = call
        outer = _current_call.get()
        self.changed[request] = None
        try:
            await self._maker.submit(request)
            _current_call.set(request)
            return await body()
        finally:
            call.is_open = False
            self.changed[request] = None
            _current_call.set(outer)


async def _run_main(body: Body) -> Any:
    """Run the workflow method with which the run was started, and set `_is_in_method` while it runs.

    That context variable tells a recursive call of the method from the run's outermost call.
    """
    _is_in_method.set(True)
    try:
        return await body()
    finally:
        _is_in_method.set(False)
