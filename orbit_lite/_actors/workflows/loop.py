"""The event loop on which a workflow's own code runs.

It has no I/O, no threads and no clock of its own. So its tasks do the same whenever they get the same outcomes in the
same order, whichever parts of asyncio they use, and it is known when they all wait.
"""

from __future__ import annotations

import asyncio
import atexit
import gc
import inspect
import logging
import sys
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import TYPE_CHECKING, Any, NoReturn, cast

from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.scope import Scope, current_scope
from orbit_lite._actors.turns.writers import Turns, current_workflow
from orbit_lite._actors.workflows.declaring import is_workflow_code
from orbit_lite._runtime.internals import (
    CustomLoop,
    enter_task,
    is_in_as_completed,
    leave_task,
    run_handle,
    running_loop,
    set_running_loop,
)

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.replay import Replay

_log = logging.getLogger("orbit_lite.actors")

#: Callbacks in a row after which the code is taken to spin.
_MOST_CALLBACKS = 1_000_000
#: How often a task may catch `Suspended` and wait again.
_MOST_THROWS = 100

#: Coroutines that no exception ends. Python would try once more when it frees one, and never return from that.
_endless: list[object] = []


class Suspended(BaseException):
    """Unwinds the code of a run that leaves memory. The run itself goes on."""


class _Task(asyncio.Task[Any]):
    """Its hash is not its address, so a set of tasks, such as `asyncio.wait` returns, has one order in all replays."""

    def __init__(self, number: int, coro: Coroutine[Any, Any, Any], **options: Any) -> None:
        self._number = number
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number


class WorkflowLoop(CustomLoop):
    """Runs only inside `run_ready`. replay: has its time and its timers."""

    def __init__(self, replay: Replay) -> None:
        self.replay = replay
        self._ready: deque[asyncio.Handle] = deque()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._timers: dict[int, asyncio.Future[Any]] = {}  # by the id of their handle
        self._created = self._refusals = 0

    def _running(self, work: Callable[[], bool]) -> bool:
        """Do work as this thread's running loop, instead of the node's."""
        outer = asyncio.get_running_loop()
        if (task := asyncio.current_task(outer)) is not None:
            leave_task(outer, task)
        set_running_loop(self)
        try:
            return work()
        finally:
            set_running_loop(outer)
            if task is not None:
                enter_task(outer, task)

    def run_ready(self) -> bool:
        """Run until all tasks wait. Return False if they never do."""
        return self._running(self._run_ready)

    def _run_ready(self) -> bool:
        for _ in range(_MOST_CALLBACKS):
            if not self._ready:
                return True
            try:
                if not (handle := self._ready.popleft()).cancelled():
                    run_handle(handle)
            except SystemExit:  # its task has it as its exception
                pass
        return False

    def unwind(self) -> None:
        """End all tasks. Python cannot drop a coroutine without running its `finally` blocks, so do it now."""
        if self._tasks:
            self._running(self._unwind_tasks)
        self._tasks.clear()
        self._ready.clear()
        self._timers.clear()

    def refuse(self) -> None:
        """Raise Suspended for a request during `unwind`. If the code asks on and on, let it wait, which stops it."""
        self._refusals += 1
        if self._refusals <= _MOST_THROWS:
            raise Suspended

    def _unwind_tasks(self) -> bool:
        for task in list(self._tasks):
            _unwind(task.get_coro())
        return True

    # ------------------------------------------------------------ what asyncio asks of a loop

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        self._ready.append(handle := asyncio.Handle(callback, args, self, context))
        return handle

    def call_later(self, delay: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        return self.call_at(self.time() + delay, *call, context=context)

    def call_at(self, when: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        handle = asyncio.TimerHandle(when, call[0], call[1:], self, context)

        def fire(_: object) -> None:
            if self._timers.pop(id(handle), None) is not None:
                self._ready.append(handle)

        timer = self._timers[id(handle)] = self.replay.timer(round(min(max(0.0, when), 1e12) * 1000))
        timer.add_done_callback(fire)
        return handle

    def on_timer_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if (timer := self._timers.pop(id(handle), None)) is not None:
            timer.cancel()

    def time(self) -> float:
        return self.replay.now / 1000

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:  # type: ignore[override]
        options.pop("eager_start", None)
        self._created += 1
        if self._created == 1:  # the workflow's own
            task = asyncio.Task(coro, loop=self, **options)
        elif inspect.iscoroutine(coro) and is_in_as_completed(sys._getframe(1)):
            coro.close()
            raise Misuse("`asyncio.as_completed` starts coroutines in an order that no replay repeats: give it tasks")
        else:  # with the time, since asyncio has one set of the tasks of all runs
            task = _Task((self.replay.now << 16) + self._created, coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def get_task_factory(self) -> None:
        return None

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Say nothing: tasks are dropped on purpose, and each replay would report the same errors again."""


def _unwind(coroutine: Any) -> None:
    # Not `close`: if a `finally` block awaits, the frames around it get a RuntimeError, which `except Exception` takes.
    for _ in range(_MOST_THROWS):
        try:
            coroutine.throw(Suspended())
        except BaseException:  # noqa: BLE001  # whatever it raises, it has ended
            return
    name = coroutine.__qualname__
    _log.error("%s cannot leave memory: its loop catches BaseException, so write `except Exception:`", name)
    if not _endless and hasattr(gc, "freeze"):  # a frozen cycle outlives the interpreter
        _endless.append(_endless)
        atexit.register(gc.freeze)
    _endless.append(coroutine)


def _refuse_io(*_: object, **__: object) -> NoReturn:
    raise _outside_step("use the network, threads or processes")


for _name, _ in inspect.getmembers(asyncio.AbstractEventLoop, inspect.isfunction):
    if not _name.startswith("_") and _name not in vars(WorkflowLoop):
        setattr(WorkflowLoop, _name, _refuse_io)


class _NoCalls:
    """Stands in for the transaction of a workflow's code. Nodes and clients look at that before each call."""

    def __getattr__(self, name: str) -> NoReturn:
        raise _outside_step("call actors")


def workflow_context(turns: Turns) -> Context:
    """Return a context for the code of a workflow of this actor, in which it can use no actor."""
    context = Context()
    context.run(is_workflow_code.set, True)
    context.run(current_workflow.set, turns)
    context.run(current_scope.set, cast(Scope, _NoCalls()))
    return context


def running_workflow() -> WorkflowLoop | None:
    """Return the loop of the workflow whose own code runs now, if any."""
    loop = running_loop()
    return loop if isinstance(loop, WorkflowLoop) else None


def refuse_in_workflow(what: str) -> None:
    """Raise Misuse in a workflow's own code. what: completes "a workflow cannot"."""
    if running_workflow() is not None:
        raise _outside_step(what)


def _outside_step(what: str) -> Misuse:
    return Misuse(
        f"a workflow cannot {what} outside a step, because its code runs again after each wait and crash: write "
        "`await self.context.step(name, function, *arguments)`"
    )
