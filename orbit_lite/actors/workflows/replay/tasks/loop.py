"""A deterministic event loop for a workflow's own code, so that the code does the same in every replay.

The loop has no I/O, no threads and no clock of its own. So its tasks do the same whenever they get the same outcomes in
the same order, whichever parts of asyncio they use, such as `gather` and timeouts. And the replay knows when all tasks
wait.

Sets of futures have no order that all replays and Pythons share. So creating the first loop wraps a private helper of
`asyncio.wait`, which changes nothing on other loops.
"""

from __future__ import annotations

import asyncio
import atexit
import gc
import inspect
import logging
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextvars import Context
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, NoReturn

from orbit_lite._base.runtime.internals import (
    asyncio_caller,
    convert_wait_sets,
    enter_task,
    has_unseen_exception,
    leave_task,
    run_handle,
    set_running_loop,
)
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workflows.own_code import WorkflowLoopBase, outside_step
from orbit_lite.actors.workflows.replay.tasks.branches import Branch, Future, InOrder
from orbit_lite.actors.workflows.replay.tasks.ending import Ending
from orbit_lite.actors.workflows.replay.tasks.onsets import Onsets
from orbit_lite.actors.workflows.replay.tasks.task import Task
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline

try:  # PyPy takes the hooks of generators for constants, and compiles no code that it sees change them
    from pypyjit import residual_call as _uncompiled  # type: ignore[import-not-found]
except ImportError:
    from operator import call as _uncompiled

_log = logging.getLogger("orbit_lite.actors")

#: After this many callbacks in a row, the code counts as an endless loop.
_MAX_CALLBACKS: Final = 1_000_000
#: How often a task may catch `Suspended` and wait again.
_MAX_THROWS: Final = 100
#: The Unix time in seconds at which a timer is due at the latest. `asyncio.sleep(math.inf)` is allowed.
_MAX_TIME: Final = 1e12
#: The prefixes of the modules whose frames are not the user's code.
_LIBRARIES: Final = ("asyncio.", "orbit_lite.actors.")

#: Coroutines that no exception ends. They are kept alive: freeing one would make Python try to close it, which would
#: never return.
_endless: list[object] = []


class Suspended(BaseException):
    """Raised inside a workflow's code to unwind it when its run leaves memory. The run itself is not ended."""


class _Failure(NamedTuple):
    """An exception of a background task or a callback, which the workflow's code may never retrieve."""

    #: A task that has failed, or the exception of a callback.
    source: Task | BaseException
    #: Whether the exception occurs for the first time, and not in the replay of an earlier execution.
    is_new: bool


class WorkflowLoop(WorkflowLoopBase):
    """The deterministic event loop that runs a workflow's code in one replay. It runs only inside `run_ready`.

    Args:
        timeline: supplies the loop's time.
        context: the context variables for the workflow's code.
        counts_depth: whether to count the `asyncio.wait_for` calls around the running code (`depth`). That is needed
            for a run with step rows from release 0.2.0.
        has_order: whether `asyncio.wait` returns tasks in a fixed order. It is False if release 0.2.0 began the run.
    """

    # `begin` sets these three, and `unwind` deletes them, since each leads back to the loop.
    _main: Task
    _start_timer: Callable[[int, bool], asyncio.Future[Any]]
    _note_fork: Callable[[Branch], None]

    def __init__(self, timeline: Timeline, context: Context, *, counts_depth: bool, has_order: bool) -> None:
        convert_wait_sets(WorkflowLoop)
        #: The replay that owns this loop. Only the running code uses it, to get from its loop to its replay.
        self.owner: object = None
        #: The tasks that have not ended.
        self.tasks: dict[Task, None] = {}
        self.onsets = Onsets()
        self.counts_depth = counts_depth
        self._timeline = timeline
        self._context = context
        self._has_order = has_order
        self._root = Branch()
        self._ready: deque[asyncio.Handle] = deque()
        #: The future of each timer, by the id of its handle.
        self._timers: dict[int, asyncio.Future[Any]] = {}
        #: The tasks whose deferred cancellation may be due.
        self._deferring: dict[Task, None] = {}
        #: The async generators that have begun. They are kept, so that the garbage collector ends none.
        self._generators: list[AsyncGenerator[Any, Any]] = []
        self._ending: Ending | None = None
        self._failures: list[_Failure] = []
        #: How many tasks it has created, with the main task.
        self._task_count = 1
        self._refusal_count = 0

    def begin(
        self,
        code: Coroutine[Any, Any, Any],
        start_timer: Callable[[int, bool], asyncio.Future[Any]],
        note_fork: Callable[[Branch], None],
    ) -> Task:
        """Create and return the workflow's main task. The task starts with the first `run_ready`.

        Args:
            code: the coroutine of the workflow's method.
            start_timer: returns a future for a timer. It gets the due time in milliseconds, and whether the timer is
                for `asyncio.sleep`.
            note_fork: called with each branch that is about to start a task.
        """
        self._start_timer = start_timer
        self._note_fork = note_fork
        number = id(self) >> 4
        context = self._context.copy()
        main = Task(code, number, self._root, self._timeline, self._deferring, parent=None, loop=self, context=context)
        self._main = main
        self._watch(main)
        return main

    # ------------------------------------------------------------ the running code

    @property
    def task(self) -> Task | None:
        """The running task."""
        task = asyncio.current_task(self)
        return task if isinstance(task, Task) else None

    @property
    def branch(self) -> Branch:
        """The `Branch` (identity across replays) of the running task; the root branch if no task is running."""
        task = self.task
        return self._root if task is None else task.branch

    @property
    def depth(self) -> int:
        """How many calls of `asyncio.wait_for` enclose the running code. This count is for Python 3.12 and later."""
        in_task = sum(frame.f_code is asyncio.wait_for.__code__ for frame in _frames())
        task = self.task
        return in_task if task is None else in_task + task.depth

    def note_wait(self, step: asyncio.Future[Any] | None) -> Branch:
        """Record what the running task waits for, and return the task's branch.

        Args:
            step: the future of a step, or None for a timer or a signal.
        """
        task = self.task
        if task is None:
            return self._root
        task.step = step
        if step is None and sys.exception() is None:
            task.survived = task.cancelling()
        if self._ending is not None:
            self._ending.changed[task] = None
        return task.branch

    # ------------------------------------------------------------ the tasks

    def _watch(self, task: Task) -> None:
        self.tasks[task] = None
        if self._ending is not None:
            self._ending.changed[task] = None
        task.add_done_callback(self._note_end)

    def _note_end(self, task: Task) -> None:
        del self.tasks[task]
        if self._ending is not None:
            self._ending.changed[task] = None
        if has_unseen_exception(task) and task is not self._main:
            self._failures.append(_Failure(task, self._timeline.is_live))

    def unseen_errors(self, *, only_new: bool) -> Iterator[BaseException]:
        """Yield the exceptions of callbacks, and of tasks that nobody has awaited.

        Args:
            only_new: leave out the exceptions that already occurred in an earlier execution of the run.
        """
        for source, is_new in self._failures:
            if only_new and not is_new:
                continue
            if not isinstance(source, Task):
                yield source
            elif has_unseen_exception(source):
                error = source.exception()
                if error is not None:
                    yield error

    # ------------------------------------------------------------ running

    def run_ready(self) -> bool:
        """Run callbacks until all tasks wait. Return False if the code keeps running without ever waiting."""
        return self._as_running_loop(self._run_ready)

    def _as_running_loop(self, work: Callable[[], bool]) -> bool:
        """Call `work` with this loop installed as the thread's running loop, and then restore the node's loop."""
        outer_loop = asyncio.get_running_loop()
        outer_task = asyncio.current_task(outer_loop)
        if outer_task is not None:
            leave_task(outer_loop, outer_task)
        set_running_loop(self)
        outer_hooks = _uncompiled(sys.get_asyncgen_hooks)
        _uncompiled(sys.set_asyncgen_hooks, self._generators.append, lambda _: None)
        try:
            return work()
        finally:
            _uncompiled(sys.set_asyncgen_hooks, *outer_hooks)
            set_running_loop(outer_loop)
            if outer_task is not None:
                enter_task(outer_loop, outer_task)

    def _run_ready(self) -> bool:
        for _ in range(_MAX_CALLBACKS):
            if not self._ready:
                if self._deferring and self._cancel_deferred():
                    continue
                if self._main.done() and self._end_some():
                    continue
                self._timeline.cause = None
                return True
            handle = self._ready.popleft()
            try:
                if not handle.cancelled():
                    run_handle(handle)
            except SystemExit:  # its task has it as its exception
                pass
        return False

    def _cancel_deferred(self) -> bool:
        """Cancel one task whose cancellation was postponed until the end of a cleanup block, such as `finally`.

        Return False if no task with a postponed cancellation has left its block yet.
        """
        while self._deferring:
            task = next(iter(self._deferring))
            del self._deferring[task]
            cancellations = task.deferred
            if not cancellations or task.done() or task.defers(cancellations[0].cause):
                continue
            task.deferred = ()
            self._timeline.cause = cancellations[0].cause
            self.onsets.note_cancel(cancellations[0].cause.position)
            for cancellation in cancellations:
                task.cancel(cancellation.message)
            return True
        return False

    def _end_some(self) -> bool:
        """Cancel leftover tasks, and then close async generators, as `asyncio.run` does after its coroutine has ended.

        Returns:
            False if nothing can be done now.
        """
        if self.tasks:
            if self._ending is None:
                self._ending = Ending(self.tasks)
            return self._ending.cancel_some()
        while self._generators:
            closer = self.create_task(self._generators.pop().aclose(), context=self._context.copy())
            closer.was_ended = True
        return bool(self.tasks)

    # ------------------------------------------------------------ leaving memory

    def unwind(self) -> None:
        """End all tasks by throwing `Suspended` into them, and break the loop's reference cycles.

        Python cannot drop a coroutine without running its `finally` blocks, so they run now.
        """
        if self.tasks:
            self._context.copy().run(self._as_running_loop, self._unwind_tasks)
        self.tasks.clear()
        self.onsets.clear()
        self._deferring.clear()
        self._generators.clear()
        self._failures.clear()
        self._ready.clear()
        self._timers.clear()
        del self._main
        del self._start_timer
        del self._note_fork

    def refuse(self) -> None:
        """Raise Suspended into workflow code that requests a step or a wait while `unwind` is ending its tasks.

        Code that catches the exception could go on making requests for ever. So after a fixed number of calls, this
        returns without raising. The code then waits for an outcome that never comes.
        """
        self._refusal_count += 1
        if self._refusal_count <= _MAX_THROWS:
            raise Suspended

    def _unwind_tasks(self) -> bool:
        for _ in range(_MAX_THROWS):  # their `finally` blocks may create others
            tasks = self.tasks
            self.tasks = {}
            for task in tasks:
                _unwind(task.get_coro())
            if not self.tasks:
                break
        return True

    # ------------------------------------------------------------ what asyncio asks of a loop
    # These take asyncio's arguments, but with simpler types than its stubs have. So mypy must ignore the overrides.

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        owner = getattr(callback, "__self__", None)
        if type(owner) is Task:
            owner.note_waking()
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_later(self, delay: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        return self.call_at(self.time() + delay, *call, context=context)

    def call_at(self, when: float, *call: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        handle = asyncio.TimerHandle(when, call[0], call[1:], self, context)

        def fire(_: object) -> None:
            if self._timers.pop(id(handle), None) is not None:
                self._ready.append(handle)

        caller = sys._getframe(1)
        is_from_call_later = caller.f_globals is globals()
        is_sleep = asyncio_caller(caller.f_back if is_from_call_later else caller) is asyncio.sleep
        due = round(min(max(0.0, when), _MAX_TIME) * 1000)
        timer = self._start_timer(due, is_sleep)
        self._timers[id(handle)] = timer
        timer.add_done_callback(fire)
        return handle

    def on_timer_cancelled(self, handle: asyncio.TimerHandle) -> None:
        timer = self._timers.pop(id(handle), None)
        if timer is not None:
            timer.cancel()

    def time(self) -> float:
        return self._timeline.now / 1000

    def create_future(self) -> asyncio.Future[Any]:
        future = Future(loop=self)
        branch = self.branch
        branch.futures += 1
        future.place = f"{branch.name} {branch.children} 0 {branch.futures}"
        return future

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> Task:  # type: ignore[override]
        options.pop("eager_start", None)
        self._task_count += 1
        branch = self._branch_for(coro, asyncio_caller(sys._getframe(1)))
        number = (self._timeline.now << 16) + self._task_count  # asyncio has one set of the tasks of all runs
        task = Task(coro, number, branch, self._timeline, self._deferring, parent=self.task, loop=self, **options)
        if self.counts_depth:
            task.depth = self.depth
        self._watch(task)
        return task

    def _branch_for(self, coro: Coroutine[Any, Any, Any], caller: object) -> Branch:
        """Return the `Branch` for a new task: its identity, which must be the same in every replay.

        Raises Misuse if `asyncio.as_completed` was given a coroutine instead of a task, because it starts coroutines in
        an order that a replay cannot repeat.

        Args:
            coro: the coroutine that the task runs.
            caller: the function of asyncio that starts the task, if any; see `asyncio_caller`.
        """
        if caller is asyncio.as_completed and inspect.iscoroutine(coro):
            coro.close()
            raise Misuse("`asyncio.as_completed` starts coroutines in an order that no replay repeats: give it tasks")
        parent = self.branch
        self._note_fork(parent)
        if caller is asyncio.wait_for:
            return parent
        if caller is asyncio.as_completed:
            # It starts them in any order. What `step`, `sleep` and `wait` return knows its `Request.serial`.
            serial = getattr(coro, "_orbit_serial", None)
            if serial is not None:
                return Branch(f"{parent.name} 0 {serial}", parent.anchor)
        return parent.fork(coro)

    def convert_set(self, futures: set[Any]) -> set[Any]:
        """Make a set that `asyncio.wait` returns iterate in the order in which its futures were created.

        Return the converted set. In a run that was started under release 0.2.0, a set that contains only tasks is
        returned unchanged.
        """
        if not self._has_order and all(isinstance(future, Task) for future in futures):
            return futures
        return InOrder(futures)

    def get_task_factory(self) -> None:
        return None

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record an exception that a callback of this event loop has raised.

        asyncio also calls this method when a task or future is garbage-collected. Those reports are ignored: they are
        about errors that are recorded already, or intended.
        """
        if "handle" in context:
            self._failures.append(_Failure(context["exception"], self._timeline.is_live))


def _refuse_io(*_: object, **__: object) -> NoReturn:
    raise outside_step("use the network, threads or processes")


for _name, _ in inspect.getmembers(asyncio.AbstractEventLoop, inspect.isfunction):
    if not _name.startswith("_") and _name not in vars(WorkflowLoop):
        setattr(WorkflowLoop, _name, _refuse_io)


def _frames() -> Iterator[FrameType]:
    """Yield the frames of the running callback, the innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not run_handle.__code__:
        yield frame
        frame = frame.f_back


def place_in_code() -> tuple[tuple[CodeType, int], ...]:
    """Return the running task's call stack in the user's code, as (code object, offset) pairs, the innermost first."""
    calls = [
        (frame.f_code, frame.f_lasti)
        for frame in _frames()
        if not frame.f_globals.get("__name__", "").startswith(_LIBRARIES)
    ]
    return tuple(calls)


def _unwind(coroutine: Any) -> None:
    # Not `close`: if a `finally` block awaits, the frames around it get a RuntimeError, which `except Exception` takes.
    for _ in range(_MAX_THROWS):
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
