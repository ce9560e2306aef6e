"""Gives the requests of a run their rows, and its code their outcomes.

The workflow must see outcomes in the order of their numbers. So an outcome takes a slot when it gets its number, and
waits there for the earlier ones, whose transactions may not be decided yet. The code mostly sees a step's result
before that is durable, so that one commit has the result and what the code asks for next.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha256
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._actors.runs.links import CLAIM, ChildRun
from orbit_lite._actors.runs.rows import CHILD, RunRow, Signal, StepRow
from orbit_lite._actors.runs.states import StepKind, StepState
from orbit_lite._actors.workflows.execution.children import send_child, view_in
from orbit_lite._actors.workflows.handle import failure_of
from orbit_lite._actors.workflows.replay.failures import texts_of
from orbit_lite._actors.workflows.replay.queued_calls import call_around
from orbit_lite._actors.workflows.replay.replay import Replay
from orbit_lite._actors.workflows.replay.requests import Request
from orbit_lite.errors import quote
from orbit_lite.model._actor_text import actor_to_text

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

#: Bytes of new requests that surely fit into one turn, and those of one without its result or a child's arguments.
_AT_ONCE, _PER_REQUEST = 4_000_000, 2_000


def key_for(name: str) -> str:
    """Return the `step_key` for a `Ledger.name_of`."""
    return sha256(name.encode()).digest()[:16].hex()


class Ledger:
    """That of one execution, which sets `run` and `replay`."""

    run: RunRow
    replay: Replay

    def __init__(self, activation: Runs) -> None:
        self.activation = activation
        self.next = 0  # the number of the next row
        self.slots: dict[Request | None, StepRow | None] = OrderedDict()
        self.results: list[tuple[Request, str]] = []  # of outside steps, until they get their numbers
        self.unsaved: list[Request] = []  # those to save as started or cancelled, or with their `outcome`
        self.lone: Request | None = None  # it needs no row as long as it is the only one
        self._newest: StepRow | None = None  # a request's first row: to overwrite it costs less than to replace it
        self._in_slot = range(0)  # the times at which the last outcome was written, and the code did not have it yet

    @property
    def actor(self) -> str:
        """The run's actor, for the log."""
        return quote(str(self.activation.cell.reference))

    def key_of(self, request: Request) -> str:
        """Return the `step_key` of a request."""
        return key_for(self.name_of(request))

    def name_of(self, request: Request) -> str:
        """Return what tells a request from all others, in all runs."""
        return f"{self.run.uid} {self.run.first} {request.kind} {request.count} {request.name}"

    def signal_of(self, request: Request) -> str:
        """Return the name of the signal that ends a wait or a child."""
        if request.kind == "wait":
            return request.name
        # After a retry, the child's earlier end may still come.
        return CHILD + self.key_of(request) + (f" {request.row.spent}" if request.row and request.row.spent else "")

    def claim_id(self, request: Request) -> str:
        """Return the id of the claim for a slot's request."""
        return self.run.uid + CLAIM + self.key_of(request)

    def child_of(self, request: Request) -> ChildRun:
        """Return the run that a request starts."""
        target, id = request.child.target, f"{request.name[:64]}-{self.key_of(request)}"
        key = target.keyed_id(None, request.child.arguments)
        call = call_around(request)
        place: Any = target.place if call is None else {**(target.place or {}), "within": self.claim_id(call)}
        return ChildRun(
            actor_to_text(target.reference),
            target.method.name,
            id,
            request.signal or self.signal_of(request),
            key,
            place,
        )

    def row_for(self, request: Request, status: str = "completed") -> StepRow:
        """Return the next row, for a request."""
        self.next += 1
        row = StepRow(
            StepKind(request.kind), request.name, request.count, self.next - 1, StepState(status), request.digest
        )
        row.began, row.at = request.began, request.began if status == "started" else self.activation.now()
        if request.row is not None:
            row.spent = request.row.spent
        request.identify(row)
        row.is_added = self.replay.is_behind and (row.is_outcome or request.row is None or request.row.is_added)
        return row

    def date(self, request: Request | None, row: StepRow, came: int) -> None:
        """Put into a row when its outcome came. That counts as before all outcomes that the code had yet to get."""
        if came in self._in_slot:
            came = self._in_slot.start - 1
        if len(self.slots) > (request in self.slots):
            came = min(came, self.replay.progress.now)
        if self.activation.workflows.has_receipts():  # release 0.2.0 would replay the run differently
            row.came = max(came, row.began)
            row.by_structure = self.activation.workflows.is_upgraded()

    def reserve(self, request: Request) -> None:
        """Give a request the last slot, because its outcome gets the next number."""
        self.slots.pop(request, None)
        self.slots[request] = None

    def settle(self, request: Request, row: StepRow | None) -> None:
        """Note the row that an attempt has left, if any."""
        if row is not None and row.is_outcome and request in self.slots:
            self.slots[request], request.row = row, None
        else:
            self.slots.pop(request, None)
            if row is not None:
                request.row, request.due = row, row.due

    def confirm(self, request: Request) -> None:
        """Free the slot of an outcome that the code has got ahead of its commit. It counts as delivered only now."""
        del self.slots[request]
        self._in_slot = range(self._in_slot.start, self.activation.now())

    def deliver(self) -> None:
        """Give the results their numbers, and the replay the outcomes whose time has come."""
        for step, result in self.results:
            if (earlier := step.row) is not None and step in self.replay.pending:
                outcome = step.outcome = earlier
                if earlier is self._newest and earlier.number == self.next - 1 and not earlier.is_added:
                    outcome.status, outcome.at = StepState.COMPLETED, self.activation.now()
                else:
                    outcome = step.outcome = self.row_for(step)
                outcome.attempts, outcome.result = earlier.attempts + 1, result
                outcome.stamp = "" if step.form is None else step.form.stamp()
                self.unsaved.append(step)
                if self.slots:
                    self.date(step, outcome, outcome.at)
                    self.slots[step] = outcome
                else:
                    self.replay.offer(step, outcome)
        self.results.clear()
        while self.slots:
            request, row = next(iter(self.slots.items()))
            if row is None:
                return
            del self.slots[request]
            self._in_slot = range(row.at, self.activation.now())
            self.replay.offer(request, row)

    def save_outcome(self, request: Request | None, value: str, signal: Signal | None = None) -> None:
        """Save the end of a wait, a sleep or a child, or else the run's cancellation, in a turn."""
        if request is None:
            self.next += 1
            row = StepRow(StepKind.CANCEL, "cancel", 1, self.next - 1, at=self.activation.now())
        else:
            row = self.row_for(request)
            row.result = value
            if request.kind == "wait" and signal is not None:
                row.stamp = signal.stamp_for(request.form)
            if request.kind == "child":
                view = view_in(value)
                row.result, row.stamp = view["result"], view.get("stamp", "")
                if view["status"] != "completed":
                    row.status, row.child = StepState.FAILED, self.child_of(request)
                    row.problem, row.error = texts_of(failure_of(view, request.child.target.errors))
        self.date(request, row, cast(Request, request).due if signal is None else signal.came or signal.at)
        self.activation.rows.save_step(self.run, row, None if request is None else request.row)
        self.slots[request] = row

    def save_lone(self) -> None:
        """Give the lone request its row, in a turn."""
        if self.lone is not None and self.lone.row is None and self.lone in self.replay.pending:
            self.activation.rows.save_step(self.run, *self._progress(self.lone, "started"))
        self.lone = None

    def fitting(self) -> int:
        """Return how many of the unsaved requests one turn takes."""
        size = 0
        for count, one in enumerate(self.unsaved):
            text = one.child.arguments if one.kind == "child" else one.outcome.result if one.outcome else ""
            if (size := size + _PER_REQUEST + 4 * len(text)) > _AT_ONCE and count:
                return count
        return len(self.unsaved)

    def save_requests(self) -> None:
        """Save as many results, new requests and cancelled ones as fit, and tell the children among them."""
        if self.slots:  # one of them may have an outcome by now
            return
        count = self.fitting() if len(self.unsaved) > 2 else 2  # any two fit
        unsaved, self.unsaved = self.unsaved[:count], self.unsaved[count:]
        rows = []
        for request in dict.fromkeys(unsaved):
            if request.outcome is not None:
                rows.append((request.outcome, request.row))
                request.outcome = request.row = None
                continue
            is_cancelled, is_new = request not in self.replay.pending, request.row is None
            how = "cancel" if is_cancelled else "start" if request.row is None else request.row.retry
            if how and not request.has_outcome:
                status = StepState.COMPLETED if request.kind == "patch" else "cancelled" if is_cancelled else "started"
                rows.append(self._progress(request, status))
                if request.kind == "child" and not (is_new and is_cancelled):
                    child = self.child_of(request)
                    send_child(child, self.activation, self.run, how, request.child.arguments, request.cancelled_at)
        if rows:
            self.activation.rows.save_steps(self.run, rows)

    def _progress(self, request: Request, status: str) -> tuple[StepRow, StepRow | None]:
        """Give a request its next row, which is no outcome. Return it, and the one before."""
        row = self.row_for(request, status)
        row.due = request.due
        if request.row is not None:
            row.attempts, row.problem = request.row.attempts, request.row.problem
            row.calls = request.row.calls
        if request.kind == "slot":
            row.attempts = 1  # so release 0.3.0 pauses the run, instead of going past the queue
        if request.kind == "child" and (request.row is not None or status == "started"):
            row.child = self.child_of(request)
        earlier, request.row = request.row, row
        self._newest = row if earlier is None else None
        return row, earlier
