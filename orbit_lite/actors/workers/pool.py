"""Starts the node's worker processes, and runs calls in them.

Each call has a thread of the node, which only waits for the worker's pipe. So `Threads` decides how many calls run and
which is next, and the same code serves each kind of event loop, virtual time included.

Queues share the workers fairly, but no queue gets a worker beyond `subprocesses`. Without a node, each call starts its
own worker. A step's result has the same values as from a thread, while other callers get theirs by pickle.
"""

from __future__ import annotations

import errno
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any, Final, NamedTuple

from orbit_lite._base.runtime import django
from orbit_lite._base.system.children import Child
from orbit_lite._base.system.processes import python_options
from orbit_lite.actors.patience import current_patience
from orbit_lite.actors.step_results import read_step_result
from orbit_lite.actors.values.forms import result_form
from orbit_lite.actors.workers import NodeAddress, NoProcesses, logs
from orbit_lite.actors.workers.exceptions import unpack_error
from orbit_lite.actors.workers.messages import Kind, receive, send
from orbit_lite.actors.workers.pickling import pack, pack_call, unpack
from orbit_lite.errors import ConfigurationError, Executed, InvocationFailed

#: Its arguments are `sys.path`, and those of `main`.
_BOOT: Final = (
    "import os, sys; "
    "sys.path[:] = sys.argv[1].split(os.pathsep); "
    "from orbit_lite.actors.workers.process import main; "
    "main(sys.argv[2:])"
)
#: Seconds for a worker whose pipe has closed to end by itself, so that its own exit code is known.
_EXIT_PATIENCE: Final = 1.0
#: Why a process may fail to start now, and start later.
_SHORTAGES: Final = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
#: A worker is replaced after so many calls, or seconds of work, so that a leak ends.
_MAX_CALLS: Final = 1_000
_MAX_WORK: Final = 600.0


class CannotTravel(Exception):
    """Raised if a function, argument or result cannot be sent to the other process. A retry would not help."""


class Call(NamedTuple):
    """A function with its arguments, for a worker process to run.

    Attributes:
        annotated: if the result is a step's result, the function whose return annotation says how it is saved. The
            result is then sent in its saved form, because pickle fails on some values that a step can save, such as a
            `defaultdict` with a lambda.
    """

    function: object
    args: object
    keywords: object
    annotated: Callable[..., object] | None


class _Worker:
    """One worker process, and the modules and log levels that it has been sent.

    The constructor starts the process, or raises ConfigurationError.
    """

    def __init__(self) -> None:
        refusal = "`in_subprocess` needs a worker process"
        if getattr(sys, "frozen", False) or not sys.executable:
            raise NoProcesses(f"{refusal}, and this program has no Python to start: use a plain step")
        options = [*python_options(), "-u"]  # a worker ends by force, which would lose buffered output
        try:
            self.child = Child([*options, "-c", _BOOT, os.pathsep.join(map(str, sys.path))])
        except (OSError, RuntimeError) as error:
            kind = ConfigurationError if getattr(error, "errno", None) in _SHORTAGES else NoProcesses
            raise kind(f"{refusal}, which this host cannot start: {error}") from error
        self.modules: set[str] | None = None
        self.has_django = False
        self.levels: dict[str, int] | None = None
        self.calls = 0
        self.seconds_worked = 0.0

    def close(self) -> None:
        """End the process, and log the lines that its threads have written since its last call."""
        self.child.kill()
        with suppress(Exception):  # EOFError at the latest
            self.child.stop_blocking()
            while True:
                kind, data = receive(self.child.reader)
                if kind == Kind.LOG:
                    logs.handle_line(data)
        self.child.close()


class Workers:
    """The pool of idle worker processes of one actor system. Any thread may use it.

    Args:
        node: how the workers reach their node; None if they belong to no node.
    """

    def __init__(self, node: NodeAddress | None) -> None:
        self.node = node
        self._lock = threading.Lock()
        self._idle: list[_Worker] = []
        self._is_closed = False
        self._pid = os.getpid()

    def take(self) -> _Worker | None:
        """Return an idle worker, if there is one."""
        with self._lock:
            while self._idle:
                worker = self._idle.pop()
                if not worker.child.has_ended:
                    return worker
                worker.close()
        return None

    def give_back(self, worker: _Worker) -> None:
        """Return a worker to the pool. End it instead if it is due for replacement, has died, or the pool is closed."""
        is_worn = worker.calls >= _MAX_CALLS or worker.seconds_worked >= _MAX_WORK
        with self._lock:
            if not self._is_closed and not is_worn and not worker.child.has_ended:
                self._idle.append(worker)
                return
        worker.close()

    def close(self) -> None:
        """End the idle worker processes now. Each busy worker is ended once its current call has finished."""
        if os.getpid() != self._pid:  # they belong to the parent of this forked process
            return
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().close()


class WorkerCall:
    """One call of a function in a worker process.

    The constructor raises CannotTravel if the function or an argument cannot be pickled.

    Args:
        name: the function's name, for messages.
        call: the function and its arguments.
        step_key: the idempotency key that `step_key()` returns in the worker.
        on_key_read: is called as soon as the function has called `step_key()`.
        due: the time that `due_time()` returns in the worker, in Unix milliseconds.
        is_accepted: whether the function runs for work that the cluster has already accepted: a workflow's step or a
            scheduled call.
    """

    def __init__(
        self,
        name: str,
        call: Call,
        step_key: str,
        on_key_read: Callable[[], None],
        *,
        due: int | None,
        is_accepted: bool,
    ) -> None:
        try:
            self._call, self._modules = pack_call(tuple(call))
        except Exception as error:
            raise CannotTravel("the function or an argument cannot travel to a worker process") from error
        self._name = name
        self._annotated = call.annotated
        self._step_key = step_key
        self._due = due
        self._on_key_read = on_key_read
        self._is_accepted = is_accepted
        self._is_patient = current_patience.get() is not None
        self._lock = threading.Lock()
        self._worker: _Worker | None = None
        self._is_killed = False

    def run(self, workers: Workers, starting: Callable[[], AbstractContextManager[object]]) -> Any:
        """Run the function in a worker process, block until it has ended, and return its result or raise its error.

        Args:
            workers: the pool from which to take an idle worker.
            starting: returns a context manager that is entered while a worker starts or imports modules.

        Raises:
            InvocationFailed: the worker process has ended.
            CannotTravel: the function, an argument or the result cannot be sent.
            ConfigurationError: no process can be started.
        """
        worker = workers.take()
        if worker is None:
            with starting():
                worker = _Worker()
        with self._lock:
            self._worker = worker
        try:
            if self._is_killed:
                return None
            if worker.modules is None or not worker.modules.issuperset(self._modules):
                with starting():
                    self._load(worker, workers.node)
            return self._call_in(worker)
        finally:
            with self._lock:
                self._worker = None
            workers.give_back(worker)

    def kill(self) -> None:
        """Kill the worker process that runs the function. If the function has not begun, it never will.

        Any thread may call this.
        """
        with self._lock:
            self._is_killed = True
            if self._worker is not None:
                self._worker.child.kill()

    def _call_in(self, worker: _Worker) -> Any:
        levels = logs.levels()
        new_levels = None if levels == worker.levels else levels
        request = self._call, (self._step_key, self._due), (self._is_accepted, self._is_patient), new_levels
        worker.levels = levels
        began = time.monotonic()
        try:
            return self._ask(worker, Kind.CALL, request)
        finally:
            worker.calls += 1
            worker.seconds_worked += time.monotonic() - began

    def _load(self, worker: _Worker, node: NodeAddress | None) -> None:
        loaded = worker.modules or set()
        missing = {name: place for name, place in self._modules.items() if name not in loaded}
        settings = None if worker.has_django else _packed_settings()
        try:
            self._ask(worker, Kind.LOAD, (node, sys.path, sys.argv, settings, missing))
        except CannotTravel:
            worker.child.kill()  # it has half of a module
            raise
        worker.modules = {*loaded, *missing}
        worker.has_django |= settings is not None
        worker.levels = None

    def _ask(self, worker: _Worker, request: Kind, value: object) -> Any:
        child = worker.child
        try:
            send(child.writer, request, pack(value))
            kind, data = receive(child.reader)
            while kind in (Kind.LOG, Kind.KEY_READ):
                if kind == Kind.LOG:
                    logs.handle_line(data)
                else:
                    self._on_key_read()
                kind, data = receive(child.reader)
        except (EOFError, OSError):
            problem = f"the worker process of `{self._name}` has ended with {child.close(_EXIT_PATIENCE)}"
            raise InvocationFailed(problem, executed=Executed.MAYBE) from None
        except BaseException:
            child.kill()  # else the next call would get this call's outcome
            raise
        try:
            outcome = unpack(data)
            if kind == Kind.WRITTEN and self._annotated is not None:
                return _read_result(outcome, self._annotated)
        except Exception as error:
            raise CannotTravel("the function has run, but the node cannot rebuild its result") from error
        if kind == Kind.RAISED:
            raise unpack_error(outcome)
        if kind == Kind.REFUSED:
            problem, cause = outcome
            raise CannotTravel(problem) from unpack_error(cause)
        return outcome


def _read_result(written: str, annotated: Callable[..., object]) -> object:
    text, _, notes = written.partition("\n")
    form = result_form(annotated)
    return read_step_result(text, notes, form, "the result", "" if form is None else form.stamp())


def _packed_settings() -> dict[str, bytes] | None:
    settings = django.current_settings()
    if settings is None:
        return None
    packed = {}
    for name, value in settings.items():
        with suppress(Exception):  # the worker gets it from the module of the settings
            packed[name] = pack(value)
    return packed
