"""Runs a workflow's own code against the saved steps of a run. It does no I/O.

The code makes requests: for a step, a signal or a time. It gets one outcome at a time, and runs until all its tasks
wait before it gets the next. Outcomes come in the order of their rows, so a race has one winner in all replays.

Changed code may stop at an added request before it has asked for all rows. Then the replay is behind, and the run's
time stands still: only added requests run, and their outcomes move neither the clock nor the position.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context, copy_context
from functools import partial
from hashlib import sha256
from heapq import heappop, heappush
from itertools import accumulate, repeat
from typing import Any
from uuid import UUID

from orbit_lite._actors.queues.declaring import queue_of
from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.runs.states import StepKind
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.workflows.replay.branches import Branch, Cause
from orbit_lite._actors.workflows.replay.defaults import call_with
from orbit_lite._actors.workflows.replay.exception_classes import ClassMoved, Reader
from orbit_lite._actors.workflows.replay.failures import Onsets, exception_in
from orbit_lite._actors.workflows.replay.history import ADVICE, LIMIT, Findings, History, Request, is_nested, named
from orbit_lite._actors.workflows.replay.identity.comparison import Comparison
from orbit_lite._actors.workflows.replay.loop import WorkflowLoop, place_in_code
from orbit_lite._actors.workflows.replay.queued_calls import Body, OwnCalls
from orbit_lite._values.arguments import parse_arguments, parse_result
from orbit_lite._values.changes.stamps import INPUT
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model._limits import MOST_STEPS

_OTHER_UUID = f"a `uuid()` would get another value, since one was added, removed or moved: {ADVICE}"


class StartOver(BaseException):
    """Unwinds the code of a run that begins again. Its argument is the text of the run's next ones."""


class Replay:
    """It begins at once. Raises OrbitError if the arguments do not fit.

    Args:
        context: for the workflow's code.
        program: the `program_digest` of that code.
        may_queue: calls of the actor's own workflows may begin to wait in their queues.

    Attributes:
        main: the task of the workflow's method.
        now: when the run began, and then the time of the last outcome.
        pending: the requests that may run. held: those with a row, while the replay is behind.
        fresh, dropped: the requests that the code has made and cancelled. The owner empties these lists.
        proven: the names of the added requests that may run; see `prove`.
        visits: in a trial, the branch, the place in the code and the position of each request and new task.
        comparison: of the data in the steps' objects with the saved data.
        failed_additions: the rows of added steps that have failed, and from which the code has not gone on.
        misfit: how the code differs from the saved steps.
        is_disputed: the misfit is only other data after a deploy, which `resume` accepts.
        flaw: a mistake in the code, with which the run fails.
        is_cancelled: the code has got the run's cancellation.
        is_live: the code does what no earlier execution has seen it do.
    """

    def __init__(
        self,
        method: Method,
        instance: object,
        run: RunRow,
        rows: Sequence[StepRow],
        findings: Findings,
        *,
        context: Context,
        clock: Callable[[], int],
        program: str,
        may_queue: bool = True,
        is_trial: bool = False,
    ) -> None:
        arguments = method.take(parse_arguments(run.arguments), run.stamps or repeat(run.assumed))
        self.method, self.run, self.context = method, run, context
        self.history = History(run, rows, findings, program)
        self.comparison = Comparison(self.history)
        self.failed_additions: list[StepRow] = []
        self.is_disputed = False
        self._has_spares = any(row.is_spare for row in rows)
        self.onsets = Onsets()
        self.now, self._latest = run.began, max(run.began, run.retried)  # the latter moves with added outcomes, too
        self.pending: dict[Request, None] = {}
        self.held: dict[Request, None] = {}
        self.fresh: list[Request] = []
        self.dropped: list[Request] = []
        self.proven: set[str] = set()
        self.visits: list[tuple[str, object, int, Request | None]] = []
        self.misfit = ""
        self.flaw: Misuse | None = None
        self.is_behind = self._has_rows = bool(rows)
        self.is_live = not rows
        self.is_cancelled = self._is_closed = False
        self._rows, self._clock, self._is_trial = list(rows), clock, is_trial
        #: Returns a trial: another replay, with the outcomes up to now.
        self.again = partial(
            Replay,
            method,
            instance,
            run,
            self._rows,
            findings,
            context=context,
            clock=clock,
            program=program,
            may_queue=may_queue,
            is_trial=True,
        )
        self._cancels = deque(row for row in rows if row.kind == "cancel")
        self._patches = {row.name: row.after for row in rows if row.kind == "patch"}
        self._last_patches: dict[str, tuple[object, bool]] = {}
        self._uuids: dict[str, list[int]] = {}  # by branch, the position of each
        self._saved_uuids = dict(sorted(item for row in rows if not row.is_added for item in row.uuids.items()))
        drawn = [(row.after, one) for row in rows if not row.is_added for own in row.uuids for one in _lineage(own)]
        self._first_uuids = {one: after for after, one in sorted(drawn, reverse=True)}  # in a branch or below it
        self._new_uuids: dict[str, list[int]] = {}  # for the next row
        self._asked: list[Request] = []  # since the last outcome
        self._losers: dict[Request, None] = {}  # their rows say that the code has cancelled them
        self._outcomes: list[tuple[int, StepRow, Request]] = []  # a heap
        self._added: list[tuple[int, StepRow, Request]] = []  # a heap
        self._causes: list[tuple[BaseException, BaseException]] = []
        self._counts: dict[tuple[str, str], int] = {}
        self._made = 0
        self._unawaited: dict[Request, None] = {}
        self._newest: Request | None = None
        self._forgotten: Request | None = None
        self._may_queue = may_queue
        self._may_have_slots = may_queue or bool(self._patches)
        self.calls = OwnCalls(instance, method)
        self.loop = WorkflowLoop(self)  # type: ignore[abstract]  # the other methods refuse
        code = call_with(method, (instance, *arguments), run.defaults)
        self.main = self.loop.create_task(code, context=context.copy())
        self._run()

    # ------------------------------------------------------------ for the code

    def make(self, kind: str, name: str) -> Request:
        """Return a request, which takes effect with `submit`. Raises Misuse."""
        if self._is_closed:
            self.loop.refuse()
        forgotten, self._forgotten = self._forgotten, None
        if forgotten is not None:
            del self._unawaited[forgotten]
            raise _never_awaited(forgotten)
        self._made += 1
        if self._made == MOST_STEPS + 1:  # only once, so that `finally` blocks can run their steps
            raise Misuse(f"a run has at most {MOST_STEPS:,} steps: let its loop call `self.context.start_over(…)`")
        count = self._counts[kind, name] = self._counts.get((kind, name), 0) + 1
        branch = self.loop.branch
        future: asyncio.Future[Any] = asyncio.Future(loop=self.loop)
        branch.requests += 1
        request = self._newest = Request(kind, name, count, future, self.now, branch, branch, branch.requests)
        request.depth = self.loop.depth if self.history.has_old_rows else 0
        self._unawaited[request] = None
        self.visit(branch, request)
        return request

    def visit(self, branch: Branch, request: Request | None) -> None:
        """Note where a branch makes a request, or else a task."""
        self.onsets.note_request(self.history.position)
        if self._is_trial:
            self.visits.append((branch.name, place_in_code(), self.history.position, request))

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
            self.loop.refuse()
        self.withdraw(request)
        branch = request.waiter = self.loop.note_wait(None if request.work is None else request.future)
        request.branch, request.anchor, request.after = branch.name, branch.anchor, self.history.position
        request.task = branch.label
        if request.work is not None:
            request.context = copy_context()
        elif request.due:
            request.hint = str(request.due - request.began)
        self._asked.append(request)
        return request.future

    def timer(self, due: int, *, is_sleep: bool) -> asyncio.Future[Any]:
        """Return a future for one of asyncio's timers."""
        request = self.make("sleep", "asyncio")
        request.due, request.target = max(1, due), "" if is_sleep else LIMIT
        return self.submit(request)

    def call_workflow(self, declaration: object, body: Body) -> Awaitable[Any]:
        """Run the body of one of the actor's workflows, in a slot of its queue if it needs one."""
        if not self._may_have_slots:
            return body()
        if self.calls.is_main(declaration):
            return self.calls.run_main(body)
        method = self.calls.method_of(declaration)
        if method is None:
            return body()
        # A patch saves from where on the run asks for slots, so that no new or removed queue changes its past.
        patch = f"$queue of {method.name}"
        has_queue = self._may_queue and queue_of(method) is not None
        if (has_queue or patch in self._patches) and self.patched(patch):
            return self.calls.run_in_slot(self.make("slot", method.name), self.submit, body)
        return body()

    def patched(self, name: str) -> bool:
        """See `ActorContext.patched`. A row saves from which position on it is true."""
        history, branch, here = self.history, self.loop.branch, place_in_code()
        if name not in self._patches:
            self.withdraw(marker := self.make("patch", name))
            marker.after = self._patches[name] = history.frontier + 1 if history.position <= history.frontier else 0
            self.fresh.append(marker)
            self._rows.append(StepRow(StepKind.PATCH, name, 1, after=marker.after))
        place, answer = branch.patches.get(name) or self._last_patches.get(name, (here, False))
        if place == here:  # other places follow the first, so that a step can move from one to another
            answer = history.position >= self._patches[name]
        branch.patches[name] = self._last_patches[name] = place, answer
        return answer

    def uuid(self) -> UUID:
        """See `ActorContext.uuid`."""
        made = self._uuids.setdefault(branch := self.loop.branch.name, [])
        made.append(self.history.position)
        if len(made) > self._saved_uuids.get(branch, [0])[0]:
            self._new_uuids[branch] = [len(made), made[-1]]
        seed = f"{self.run.uid} {self.run.created} {self.run.first}/{branch}/{len(made)}"
        return UUID(bytes=sha256(seed.encode()).digest()[:16], version=4)

    # ------------------------------------------------------------ requests and their rows

    def _take_up(self, request: Request, row: StepRow | None) -> None:
        if row is not None and row.is_outcome:
            self._queue(request, row)
            return
        history, waiting = self.history, self.pending
        if row is None and self._new_uuids:
            request.uuids, self._new_uuids = self._new_uuids, {}
        if row is None and request.due:
            is_new_limit = history.position <= history.frontier and (request.target == LIMIT or request.kind == "wait")
            request.due += (self._clock() if is_new_limit else self._latest) - self.now
        elif row is not None:
            is_retimed = request.work is None and row.due and row.hint != request.hint
            request.row, request.due = row, request.due and max(request.due, row.due) if is_retimed else row.due
            if row.status == "cancelled":
                waiting = self._losers
            elif row.after > history.position and (row.branch or row.began > self.now):  # it has moved forward
                request.after = row.after
            elif self.is_behind and not row.is_added:
                waiting = self.held
        waiting[request] = None
        if waiting is self.pending:
            self.fresh.append(request)
        request.on_end = partial(self._note_end, request)
        request.future.add_done_callback(request.on_end)

    def _note_end(self, request: Request, _: object) -> None:
        request.on_end, request.cancelled_at = None, self.now if self.loop.cause is None else self.loop.cause.came
        for waiting in (self.pending, self.held, self._losers):
            waiting.pop(request, None)
        self.dropped.append(request)

    def _queue(self, request: Request, row: StepRow) -> None:
        self.pending.pop(request, None)
        request.has_outcome = True
        if request.on_end is not None:
            request.future.remove_done_callback(request.on_end)
            request.on_end = None
        heappush(self._added if row.is_added else self._outcomes, (row.number, row, request))

    # ------------------------------------------------------------ for the owner

    @property
    def has_stopped(self) -> bool:
        """Whether the code gets no more outcomes: it has ended with all its tasks, or must not go on."""
        return bool(self.misfit or self.flaw) or (self.main.done() and not (self.loop.tasks and self._is_waiting))

    @property
    def _is_waiting(self) -> bool:
        return bool(self.pending or self._outcomes or self._added or self.held or self._losers)

    @property
    def may_need_proof(self) -> bool:
        """Whether a further request of the code can make `needs_proof` true."""
        return self.is_behind or self._has_spares or bool(self.comparison.differences)

    @property
    def needs_proof(self) -> bool:
        """Whether `prove` must come before the fresh requests."""
        return self.comparison.doubt is not None or self.has_unproven_additions

    @property
    def has_unproven_additions(self) -> bool:
        """Whether the code waits for an added request that no trial has allowed."""
        return (
            self.is_behind
            and not self.has_stopped
            and any(one.name not in self.proven and one in self.pending for one in self.fresh)
        )

    def settle_spare(self, request: Request) -> None:
        """Let a step that has passed a spare row take that row after all, or else run; see `History.settle_spare`."""
        row = self.history.settle_spare(request)
        if row is None or request not in self.pending:
            return
        if row.is_outcome:
            self.fresh.remove(request)
            self._queue(request, row)
        else:
            request.row = row

    def offer(self, request: Request | None, row: StepRow) -> None:
        """Add the new outcome of a request, or else a cancellation of the run."""
        if self.may_need_proof:
            self._rows.append(row)
            if row.result != "null":
                self.proven.clear()
        if request is None:
            self._cancels.append(row)
        else:
            self._queue(request, row)

    def suppose(self, request: Request, result: object) -> None:
        """In a trial, answer an added request."""
        self.history.position, self.history.has_added = max(self.history.position, request.after), True
        request.future.set_result(result)
        self._run()

    def advance(self) -> bool:
        """Give the code the next outcome. Return False if there is none for it."""
        if (source := self._next_source()) is None or self.has_stopped:
            if self.is_behind:
                self._try_to_arrive()
            return False
        history = self.history
        row, request = (self._cancels.popleft(), None) if source is self._cancels else heappop(source)[1:]
        self.is_live, self._latest = not self.is_behind, max(self._latest, row.at)
        history.position = max(history.position, row.after if row.is_added else row.number + 1)
        history.has_added |= row.is_added
        if not row.is_added and not (request and request.future.done()):
            self.now = max(self.now, row.at)
        if row.came:
            self.loop.cause = Cause(row.came, history.position, history.position, row.by_structure)
        if request is None:
            self.is_cancelled = True
            self.main.cancel()
        elif not request.future.done():
            if row.kind != "sleep" and not row.is_added:
                request.waiter.anchor = row.number + 1
            if row.is_added or self.failed_additions:
                self._note_addition(request, row)
            self._resolve(request, row)
        self._run()
        return True

    def _note_addition(self, request: Request, row: StepRow) -> None:
        """Keep `failed_additions` up to date for an outcome that the code gets."""
        if row.kind == "sleep":
            return
        self.failed_additions = [
            failed
            for failed in self.failed_additions
            if failed.branch != request.branch and not is_nested(failed.branch, request.branch)
        ]
        if row.is_added and row.status == "failed" and not row.is_applied:
            self.failed_additions.append(row)

    def _next_source(self) -> Any:
        """Return the queue whose first outcome comes now, if any."""
        if not (self.is_behind or self._added or self._cancels):
            return self._outcomes or None
        history, first = self.history, self._outcomes[0][1] if self._outcomes else None
        missing = history.next_expected() if self.is_behind else None
        is_missed = missing is not None and missing.after <= history.position
        if self._added and (first is None or is_missed or self._added[0][0] < first.number):
            return self._added
        is_cancel = self._cancels and (first is None or self._cancels[0].number < first.number)
        # A row that the code has not asked for yet may have won a race against the next outcome.
        may_wait = is_missed and self._has_added_requests and (first is None or first.after <= history.position)
        if may_wait and not self._has_come(self._cancels[0] if is_cancel else first):
            return None
        return self._cancels if is_cancel else self._outcomes or None

    def _has_come(self, row: StepRow | None) -> bool:
        """Return whether the next of all outcomes came before the added requests, so that it may cancel them."""
        if row is None or not row.came or any(one.began <= row.came for one in self.pending if one.row is None):
            return False
        return all(one.number > row.number for one in self.history.unasked.values() if one.is_outcome)

    @property
    def _has_added_requests(self) -> bool:
        return any(one.target != LIMIT for one in self.pending)

    def _try_to_arrive(self) -> None:
        """End being behind, unless added requests may lead the code to further rows."""
        if self.misfit or (
            self._has_added_requests and not self.has_stopped and (self._losers or self.history.next_expected())
        ):
            return
        if shortfall := self.shortfall():
            self.misfit = "" if self._is_trial else shortfall
            return
        self.is_behind = False
        self.failed_additions = []
        self.fresh += self.held
        self.pending, self.held = self.held | self.pending, {}
        if not self._is_trial:
            self.history.abandon([id for id, row in self.history.unasked.items() if not row.is_spare])

    def shortfall(self) -> str:
        """Return what the run has saved and the code has not done so far, if anything."""
        if (row := next(iter(self.history.required.values()), None)) is None:
            if not self.has_stopped and (loser := next(iter(self._losers), None)) is not None:
                return f"the {loser} has lost a race or was cancelled, but the code waits for it"
            for branch, (count, position) in self._saved_uuids.items():
                if bisect_right(self._uuids.get(branch, ()), position) != count:
                    return _OTHER_UUID
            return ""
        asked = [*self.pending, *self.held, *self._losers]
        instead = f"asks for the {min(asked, key=lambda one: one.target == LIMIT)}" if asked else "ends"
        if self.main.done() and not self.main.cancelled() and isinstance(error := self.main.exception(), Exception):
            instead = f"raises {type(error).__name__}"
        return f"the run has saved the {named(row.kind, row.name, row.count)}, but the code {instead} instead"

    def reveal_causes(self) -> None:
        """Give the exceptions of steps their originals as causes, for the log. The code must have stopped."""
        for error, cause in self._causes:
            object.__setattr__(error, "__cause__", cause)

    def _resolve(self, request: Request, row: StepRow) -> None:
        if row.status == "failed":
            # Also the first time: the code must not see more of the exception than a replay will.
            reader = Reader(self.method.function.__module__, row.program == self.history.program)
            try:
                failure = exception_in(row, reader)
            except ClassMoved as moved:
                self.misfit = f"the {request} has raised {moved}"
                return
            request.future.set_exception(failure)
            self.onsets.note(failure, self.history.position)
            if request.cause is not None:
                self._causes = [*self._causes[-9:], (failure, request.cause)]
            return
        try:
            value = parse_result(row.result) if row.result else None
            if row.result and request.form is not None:
                value = request.form.load(value, request.result_name, stamp=row.stamp or self.run.assumed)
        except OrbitError as error:
            if row.stamp == INPUT:  # the sender is to blame
                request.future.set_exception(error)
            else:
                self.misfit = error.message
        else:
            request.future.set_result(value)

    def _run(self) -> None:
        self._newest = None
        is_at_rest = self.loop.run_ready()
        asked, self._asked = [one for one in self._asked if not one.future.done()], []
        rows = self.history.match(asked) if self._has_rows else {}  # else their counts are right already
        for request in asked:
            self._take_up(request, row := rows.get(request))
            if row is not None and row.branch != request.branch:  # a task that moves leaves its uuids behind
                pairs = zip(_lineage(row.branch), _lineage(request.branch), strict=False)
                if any(old != new and self._first_uuids.get(old, row.after + 1) <= row.after for old, new in pairs):
                    self.misfit = self.misfit or _OTHER_UUID
        if self._has_rows:
            self.comparison.note(asked, rows)
        self.misfit = self.misfit or self.history.misfit
        if not is_at_rest:
            self.flaw = Misuse("the workflow runs on without ever waiting for a step")
        elif self.main.done():
            if self._unawaited and self.has_stopped and not self.main.cancelled() and self.main.exception() is None:
                self.flaw = _never_awaited(next(iter(self._unawaited)))
        elif not (self._is_waiting or self.misfit):
            self.flaw = Misuse("the workflow waits for something that is no step, sleep or signal, and never comes")

    @property
    def next_arguments(self) -> str | None:
        """The arguments with which the code has started over, if it has."""
        error = self.main.exception() if self.main.done() and not self.main.cancelled() else None
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:  # inside a TaskGroup
            error = error.exceptions[0]
        return error.args[0] if isinstance(error, StartOver) else None

    def close(self) -> None:
        """Drop the code. From now on each of its requests raises `Suspended`."""
        self._is_closed = True
        for request in (*self.pending, *self.held, *self._losers):  # without these cycles, all is freed at once
            request.future.cancel()
            request.on_end = None
        self.context.copy().run(self.loop.unwind)
        self.onsets = Onsets()
        del self.loop.replay


def _lineage(branch: str) -> list[str]:
    return [*accumulate(branch.split(), "{} {}".format)]


def _never_awaited(request: Request) -> Misuse:
    method = "step" if request.kind == "child" else request.kind
    return Misuse(f"the {request} has done nothing: write `await self.context.{method}(…)`")
