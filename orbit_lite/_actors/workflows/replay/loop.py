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
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextvars import Context
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, NoReturn, cast

from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.scope import Scope, current_scope
from orbit_lite._actors.turns.writers import Turns, current_workflow
from orbit_lite._actors.workflows.declaring import workflow_caller
from orbit_lite._actors.workflows.replay.branches import Branch, Cause, Ending, Future, InOrder, Task
from orbit_lite._runtime.internals import (
    CustomLoop,
    asyncio_caller,
    convert_wait_sets,
    enter_task,
    has_unseen_exception,
    leave_task,
    run_handle,
    running_loop,
    set_running_loop,
)

try:  # PyPy takes the hooks of generators for constants, and compiles no code that it sees change them
    from pypyjit import residual_call as _uncompiled  # type: ignore[import-not-found]
except ImportError:
    from operator import call as _uncompiled

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.replay.replay import Replay

_log = logging.getLogger("orbit_lite.actors")

#: Callbacks in a row after which the code is taken to spin.
_MOST_CALLBACKS = 1_000_000
#: How often a task may catch `Suspended` and wait again.
_MOST_THROWS = 100

#: Coroutines that no exception ends. Python would try once more when it frees one, and never return from that.
_endless: list[object] = []


class Suspended(BaseException):
    """Unwinds the code of a run that leaves memory. The run itself goes on."""


class WorkflowLoop(CustomLoop):
    """Runs only inside `run_ready`. replay: has its time and its timers.

    tasks: those that have not ended.
    cause: that of the running code, if it can be late. deferring: the tasks whose deferred cancellation may be due.
    """

    def __init__(self, replay: Replay) -> None:
        convert_wait_sets(WorkflowLoop)
        self.replay = replay
        self.tasks: dict[Task, None] = {}
        self.cause: Cause | None = None
        self.deferring: dict[Task, None] = {}
        self._root = Branch()
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: dict[int, asyncio.Future[Any]] = {}  # by the id of their handle
        self._generators: list[AsyncGenerator[Any, Any]] = []
        self._ending: Ending | None = None
        self._failures: list[tuple[Task | BaseException, bool]] = []  # each with whether it is no replay's
        self._created = self._refusals = 0

    @property
    def task(self) -> Task | None:
        """The running task."""
        return task if isinstance(task := asyncio.current_task(self), Task) else None

    @property
    def branch(self) -> Branch:
        """The branch of the running code."""
        return self._root if (task := self.task) is None else task.branch

    @property
    def depth(self) -> int:
        """How many calls of `asyncio.wait_for` surround the running code, from Python 3.12 on."""
        return sum(frame.f_code is asyncio.wait_for.__code__ for frame in _frames()) + getattr(self.task, "depth", 0)

    def note_wait(self, step: asyncio.Future[Any] | None) -> Branch:
        """Note that the running task waits for a step, or else for a time or a signal. Return its branch."""
        if (task := self.task) is None:
            return self._root
        task.step = step
        if step is None and sys.exception() is None:
            task.survived = task.cancelling()
        self._note_change(task)
        return task.branch

    def _note_change(self, task: Task) -> None:
        if self._ending is not None:
            self._ending.changed[task] = None

    def _note_end(self, task: Task) -> None:
        del self.tasks[task]
        self._note_change(task)
        if has_unseen_exception(task) and task is not self.replay.main:
            self._failures.append((task, self.replay.is_live))

    def unseen_errors(self, *, only_new: bool) -> Iterator[BaseException]:
        """Yield the exceptions of callbacks, and of tasks that nobody has awaited. only_new: none from a replay."""
        for failure, is_new in self._failures:
            if (is_new or not only_new) and (not isinstance(failure, Task) or has_unseen_exception(failure)):
                yield cast(BaseException, failure.exception()) if isinstance(failure, Task) else failure

    def _running(self, work: Callable[[], bool]) -> bool:
        """Do work as this thread's running loop, instead of the node's."""
        outer = asyncio.get_running_loop()
        if (task := asyncio.current_task(outer)) is not None:
            leave_task(outer, task)
        set_running_loop(self)
        hooks = _uncompiled(sys.get_asyncgen_hooks)
        # Generators are kept, so that the garbage collector ends none.
        _uncompiled(sys.set_asyncgen_hooks, self._generators.append, lambda _: None)
        try:
            return work()
        finally:
            _uncompiled(sys.set_asyncgen_hooks, *hooks)
            set_running_loop(outer)
            if task is not None:
                enter_task(outer, task)

    def run_ready(self) -> bool:
        """Run until all tasks wait. Return False if they never do."""
        return self._running(self._run_ready)

    def _run_ready(self) -> bool:
        for _ in range(_MOST_CALLBACKS):
            if not self._ready:
                if (self.deferring and self._cancel_deferred()) or (self.replay.main.done() and self._end_some()):
                    continue
                self.cause = None
                return True
            try:
                if not (handle := self._ready.popleft()).cancelled():
                    run_handle(handle)
            except SystemExit:  # its task has it as its exception
                pass
        return False

    def _cancel_deferred(self) -> bool:
        """Cancel a task that has left its cleanup. Return False if there is none."""
        while self.deferring:
            del self.deferring[task := next(iter(self.deferring))]
            if task.deferred and not task.done() and not task.defers(task.deferred[0].cause):
                deferred, task.deferred = task.deferred, ()
                self.cause = deferred[0].cause
                self.replay.onsets.note_cancel(self.cause.position)
                for one in deferred:
                    task.cancel(one.message)
                return True
        return False

    def _end_some(self) -> bool:
        """Go on with what `asyncio.run` does after its coroutine. Return False if nothing can be done now."""
        if self.tasks:
            self._ending = self._ending or Ending(self.tasks)
            return self._ending.cancel_some()
        while self._generators:
            self.create_task(self._generators.pop().aclose(), context=self.replay.context.copy()).was_ended = True
        return bool(self.tasks)

    def unwind(self) -> None:
        """End all tasks. Python cannot drop a coroutine without running its `finally` blocks, so do it now."""
        if self.tasks:
            self._running(self._unwind_tasks)
        self.tasks.clear()
        self.deferring.clear()
        self._generators.clear()
        self._failures.clear()
        self._ready.clear()
        self._timers.clear()

    def refuse(self) -> None:
        """Raise Suspended for a request during `unwind`. If the code asks on and on, let it wait, which stops it."""
        self._refusals += 1
        if self._refusals <= _MOST_THROWS:
            raise Suspended

    def _unwind_tasks(self) -> bool:
        for _ in range(_MOST_THROWS):  # their `finally` blocks may create others
            tasks, self.tasks = self.tasks, {}
            for task in tasks:
                _unwind(task.get_coro())
            if not self.tasks:
                break
        return True

    # ------------------------------------------------------------ what asyncio asks of a loop

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        if type(task := getattr(callback, "__self__", None)) is Task:
            task.note_waking(self.replay.now, self.replay.history.position)
            if task.deferred:
                self.deferring[task] = None
        self._ready.append(handle := asyncio.Handle(callback, args, self, context))
        return handle

    def call_later(self, delay: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        return self.call_at(self.time() + delay, *call, context=context)

    def call_at(self, when: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        handle = asyncio.TimerHandle(when, call[0], call[1:], self, context)

        def fire(_: object) -> None:
            if self._timers.pop(id(handle), None) is not None:
                self._ready.append(handle)

        caller = sys._getframe(1)
        is_sleep = asyncio_caller(caller.f_back if caller.f_globals is globals() else caller) is asyncio.sleep
        due = round(min(max(0.0, when), 1e12) * 1000)
        timer = self._timers[id(handle)] = self.replay.timer(due, is_sleep=is_sleep)
        timer.add_done_callback(fire)
        return handle

    def on_timer_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if (timer := self._timers.pop(id(handle), None)) is not None:
            timer.cancel()

    def time(self) -> float:
        return self.replay.now / 1000

    def create_future(self) -> asyncio.Future[Any]:
        future, branch = Future(loop=self), self.branch
        branch.futures += 1
        future.place = f"{branch.name} {branch.children} 0 {branch.futures}"
        return future

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> Task:  # type: ignore[override]
        options.pop("eager_start", None)
        self._created += 1
        if self._created == 1:  # the workflow's own
            task = Task(coro, id(self) >> 4, self._root, None, loop=self, **options)
        elif (caller := asyncio_caller(sys._getframe(1))) is asyncio.as_completed and inspect.iscoroutine(coro):
            coro.close()
            raise Misuse("`asyncio.as_completed` starts coroutines in an order that no replay repeats: give it tasks")
        else:
            self.replay.visit(branch := self.branch, None)
            if caller is asyncio.as_completed and (request := getattr(coro, "_request", None)) is not None:
                branch = Branch(f"{branch.name} 0 {request.serial}", branch.anchor)  # it starts them in any order
            elif caller is not asyncio.wait_for:
                branch = branch.fork(coro)
            number = (self.replay.now << 16) + self._created  # asyncio has one set of the tasks of all runs
            task = Task(coro, number, branch, self.task, loop=self, **options)
            task.depth = self.depth if self.replay.history.has_old_rows else 0
        self.tasks[task] = None
        self._note_change(task)
        task.add_done_callback(self._note_end)
        return task

    def convert_set(self, futures: set[Any]) -> set[Any]:
        """Sets of tasks keep their order in a run that release 0.2.0 has begun."""
        is_old = not self.replay.run.has_order and all(isinstance(one, Task) for one in futures)
        return futures if is_old else InOrder(futures)

    def get_task_factory(self) -> None:
        return None

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Note the exception of a callback. What the garbage collector reports is noted already, or on purpose."""
        if "handle" in context:
            self._failures.append((context["exception"], self.replay.is_live))


def _frames() -> Iterator[FrameType]:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not run_handle.__code__:
        yield frame
        frame = frame.f_back


def place_in_code() -> tuple[tuple[CodeType, int], ...]:
    """Return the calls in the user's code by which the running task has come here, the innermost first."""
    return tuple([(frame.f_code, frame.f_lasti) for frame in _of_user(_frames())])


def _of_user(frames: Iterable[FrameType]) -> list[FrameType]:
    own = ("asyncio.", "orbit_lite._actors.")
    return [frame for frame in frames if not frame.f_globals.get("__name__", "").startswith(own)]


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


def _call_workflow(declaration: object, body: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
    return cast(WorkflowLoop, asyncio.get_running_loop()).replay.call_workflow(declaration, body)


def workflow_context(turns: Turns) -> Context:
    """Return a context for the code of a workflow of this actor, in which it can use no actor."""
    context = Context()
    context.run(workflow_caller.set, _call_workflow)
    context.run(current_workflow.set, turns)
    context.run(current_scope.set, cast(Scope, _NoCalls()))
    return context


def step_context(variables: Context) -> Context:
    """Return a context for an attempt at a step, with the variables of the code that awaits it."""
    context = variables.copy()
    context.run(workflow_caller.set, None)
    context.run(current_scope.set, None)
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
