"""Runs a workflow's own code against the saved steps of a run. It does no I/O.

The code makes requests: for a step, a signal or a time. A request is matched to its row by kind, name and count, never
by position. The code gets one outcome at a time, and runs until all its tasks wait before it gets the next. Outcomes
come in the order of their rows, so each race has the same winner in every replay.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import lru_cache, partial
from heapq import heappop, heappush
from typing import Any

from orbit_lite._actors.raised import read_exception
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.workflows.loop import WorkflowLoop
from orbit_lite._actors.workflows.runs import RunRow, StepRow
from orbit_lite._values.arguments import parse_arguments, parse_result
from orbit_lite._values.changes.stamps import INPUT
from orbit_lite._values.forms import Form
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model._limits import MOST_STEPS

#: Outcomes in a row that `guess` makes up.
_MOST_GUESSES = 100
_IF_UNCHANGED = ". If the code is the same, they come from a clock, chance, or an object that a step has changed"


class StartOver(BaseException):
    """Unwinds the code of a run that begins again. Its argument is the text of the run's next ones."""


@dataclass(eq=False, slots=True)
class Request:
    """Something that the code waits for. kind, name, count, digest, began, due: as in `StepRow`.

    Attributes:
        form: that of its result.
        work: what a step or a child does.
        row: its saved row, while that is no outcome.
        cause: the exception of its last attempt, if that ran in this execution.
        on_end: the callback of its future, while it is pending.
    """

    kind: str
    name: str
    count: int
    future: asyncio.Future[Any]
    began: int
    digest: str = ""
    due: int = 0
    form: Form | None = None
    work: Any = None
    row: StepRow | None = None
    cause: BaseException | None = None
    on_end: Callable[[object], None] | None = None

    def __str__(self) -> str:
        return _named(self.kind, self.name, self.count)

    @property
    def result_name(self) -> str:
        """What errors call its result."""
        return f"the result of the {_named(self.kind, self.name, self.count)}"


@lru_cache(256)
def _named(kind: str, name: str, count: int) -> str:
    return f"{kind} {quote(name)!r}" + (f" (use {count})" if count > 1 else "")


class Replay:
    """It begins at once. context: for the workflow's code. Raises InvocationFailed if the arguments do not fit.

    Attributes:
        main: the task of the workflow's method.
        now: when the run began, and then the time of the last outcome.
        pending: the requests without an outcome.
        fresh, dropped: the requests that the code has made and cancelled. The owner empties these lists.
        misfit: how the code differs from the saved steps.
        flaw: a mistake in the code, with which the run fails.
        is_cancelled: the code has got the run's cancellation.
    """

    def __init__(
        self, method: Method, instance: object, run: RunRow, history: Sequence[StepRow], context: Context
    ) -> None:
        arguments = method.take(parse_arguments(run.arguments), run.stamps)
        self.method = method
        self.now = run.began
        self.pending: dict[Request, None] = {}
        self.fresh: list[Request] = []
        self.dropped: list[Request] = []
        self.misfit = ""
        self.flaw: Misuse | None = None
        self.is_cancelled = self._is_closed = False
        self._unasked = {(row.kind, row.name, row.count): row for row in history if row.kind != "cancel"}
        self._cancels = deque(row for row in history if row.kind == "cancel")
        self._outcomes: list[tuple[int, StepRow, Request]] = []  # a heap
        self._counts: dict[tuple[str, str], int] = {}
        self._made = self._guesses = 0
        self._unawaited: dict[Request, None] = {}
        self._newest: Request | None = None
        self._forgotten: Request | None = None
        self._context = context
        self._loop = WorkflowLoop(self)  # type: ignore[abstract]  # the other methods refuse
        self.main = self._loop.create_task(method.function(instance, *arguments), context=context.copy())
        self._run()

    # ------------------------------------------------------------ for the code

    def make(self, kind: str, name: str) -> Request:
        """Return a request, which takes effect with `submit`. Raises Misuse."""
        if self._is_closed:
            self._loop.refuse()
        forgotten, self._forgotten = self._forgotten, None
        if forgotten is not None:
            del self._unawaited[forgotten]
            raise _never_awaited(forgotten)
        self._made += 1
        if self._made == MOST_STEPS + 1:  # only once, so that `finally` blocks can run their steps
            raise Misuse(f"a run has at most {MOST_STEPS:,} steps: let its loop call `self.context.start_over(…)`")
        count = self._counts[kind, name] = self._counts.get((kind, name), 0) + 1
        request = self._newest = Request(kind, name, count, asyncio.Future(loop=self._loop), self.now)
        self._unawaited[request] = None
        return request

    def note_lost(self, request: Request) -> None:
        """Note that the code can no longer await a request. An older one may have been dropped by an exception."""
        if request is self._newest and request in self._unawaited:
            self._forgotten = request

    def withdraw(self, request: Request) -> None:
        """Note that a request was awaited or cancelled."""
        self._unawaited.pop(request, None)

    def submit(self, request: Request) -> asyncio.Future[Any]:
        """Return the future of a request's outcome."""
        if self._is_closed:
            self._loop.refuse()
        self.withdraw(request)
        row = self._unasked.pop((request.kind, request.name, request.count), None)
        if row is not None and row.digest != request.digest:
            self.misfit = self.misfit or f"the {request} has other arguments than when it ran{_IF_UNCHANGED}"
        elif row is not None and row.is_outcome:
            self.offer(request, row)
        else:
            if row is not None:
                request.row, request.due = row, row.due
            self.pending[request] = None
            self.fresh.append(request)
            request.on_end = partial(self._note_end, request)
            request.future.add_done_callback(request.on_end)
        return request.future

    def _note_end(self, request: Request, _: object) -> None:
        request.on_end = None
        if request in self.pending:
            del self.pending[request]
            self.dropped.append(request)

    def timer(self, due: int) -> asyncio.Future[Any]:
        """See Clock."""
        request = self.make("sleep", "asyncio")
        request.due = max(1, due)
        return self.submit(request)

    # ------------------------------------------------------------ for the owner

    def offer(self, request: Request | None, row: StepRow) -> None:
        """Add the outcome of a request, or else a cancellation of the run."""
        if request is None:
            self._cancels.append(row)
        else:
            self.pending.pop(request, None)
            if request.on_end is not None:
                request.future.remove_done_callback(request.on_end)
                request.on_end = None
            heappush(self._outcomes, (row.number, row, request))

    def advance(self) -> bool:
        """Give the code the next outcome. Return False if there is none for it."""
        if self.main.done() or self.misfit or self.flaw:
            return False
        if self._cancels and self._is_next(self._cancels[0]):
            self.now, self.is_cancelled = max(self.now, self._cancels.popleft().at), True
            self.main.cancel()
        elif self._outcomes:
            _, row, request = heappop(self._outcomes)
            if not request.future.done():
                self.now = max(self.now, row.at)
                self._resolve(request, row)
        else:
            return False
        self._guesses = 0
        self._run()
        return True

    def _is_next(self, cancel: StepRow) -> bool:
        rivals = self._outcomes[0][1] if self._outcomes else None, self.unasked()
        return all(row is None or row.number > cancel.number for row in rivals)

    def _resolve(self, request: Request, row: StepRow) -> None:
        if row.status == "failed":
            # Also the first time: the code must not see more of the exception than a replay will.
            error = read_exception(row.error, [Exception]) or Exception(row.problem)
            if row.problem.partition(":")[0] != type(error).__name__:  # to a base class, the args mean nothing
                object.__setattr__(error, "args", (row.problem,))
            object.__setattr__(error, "__cause__", request.cause)
            request.future.set_exception(RuntimeError(row.problem) if isinstance(error, StopIteration) else error)
            return
        try:
            value = parse_result(row.result) if row.result else None
            if row.result and request.form is not None:
                value = request.form.load(value, request.result_name, stamp=row.stamp)
        except OrbitError as error:
            if row.stamp == INPUT:  # the sender is to blame
                request.future.set_exception(error)
            else:
                self.misfit = error.message
        else:
            request.future.set_result(value)

    def _run(self) -> None:
        self._newest = None
        if not self._loop.run_ready():
            self.flaw = Misuse("the workflow runs on without ever waiting for a step")
        elif self.main.done():
            if self._unawaited and not self.main.cancelled() and self.main.exception() is None:
                self.flaw = _never_awaited(next(iter(self._unawaited)))
        elif not (self.pending or self._outcomes or self.misfit):
            self.flaw = Misuse("the workflow waits for something that is no step, sleep or signal, and never comes")

    @property
    def next_arguments(self) -> str | None:
        """The arguments with which the code has started over, if it has."""
        error = self.main.exception() if self.main.done() and not self.main.cancelled() else None
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:  # inside a TaskGroup
            error = error.exceptions[0]
        return error.args[0] if isinstance(error, StartOver) else None

    def unasked(self) -> StepRow | None:
        """Return the first saved step or signal that the code has not asked for."""
        for row in self._unasked.values():
            if row.kind != "sleep" and (row.is_outcome or row.kind != "wait"):
                return row
        return None

    def note_unasked(self) -> None:
        """Set `misfit` if the code has not asked for all that is saved."""
        if not self.misfit and (row := self.unasked()) is not None:
            instead = f"asks for the {next(iter(self.pending))}" if self.pending else "ends"
            if self.main.done() and not self.main.cancelled() and isinstance(error := self.main.exception(), Exception):
                instead = f"raises {type(error).__name__}"
            self.misfit = (
                f"the run has saved the {_named(row.kind, row.name, row.count)}, but the code {instead} instead"
            )

    def guess(self) -> bool:
        """Answer the oldest pending request with None, to see what the code asks next. Return False if that is vain."""
        if not self.pending or self.main.done() or self.misfit or self.flaw or self._guesses == _MOST_GUESSES:
            return False
        del self.pending[request := min(self.pending, key=lambda one: one.kind == "sleep")]  # a time limit comes last
        request.future.set_result(None)
        self._guesses += 1
        self._run()
        return True

    def close(self) -> None:
        """Drop the code. From now on each of its requests raises `Suspended`."""
        self._is_closed = True
        for request in self.pending:  # without these cycles, all is freed at once
            request.future.cancel()
            request.on_end = None
        self._context.copy().run(self._loop.unwind)
        del self._loop.replay


def _never_awaited(request: Request) -> Misuse:
    method = "step" if request.kind == "child" else request.kind
    return Misuse(f"the {request} has done nothing: write `await self.context.{method}(…)`")
