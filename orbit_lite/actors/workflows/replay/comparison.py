"""Decides what happens when a replayed step's objects hold other data than the step's row has saved.

A harmless change, such as a new setting, looks the same as a harmful change, such as a new batch size. So facts about
the run decide. Usually the step keeps its outcome, and the log gets a warning. Three facts raise a *doubt* instead:

    ORDER    another step of that name has the row's data, so the steps come in another order
    DEPLOY   the program has been deployed since the row was saved, and the name repeats in the run
    SPARE    the row is left from the cleanup before a forced retry, so this may be another step

While there is a doubt, the run does nothing, and `proof` replays it again. If the data differ again, they hold a time,
a random value or a client's state, and do not identify the step. Otherwise ORDER and DEPLOY pause the run, and with
SPARE the step runs.

So a run that was in the first round of a loop at the deploy pauses when it begins the second round.
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.workflows.replay.history import History
from orbit_lite.actors.workflows.replay.mismatches import ADVICE, Mismatch, MismatchKind, is_reopened
from orbit_lite.actors.workflows.replay.requests import Request, named


class Reason(enum.Enum):
    """Why a replay suspects that it has matched a step with the saved row of a different step.

    In each case, the step's data (the values in its function and arguments) differ from the row's data.

    Attributes:
        ORDER: another step of the same name has the row's data, so the steps may come in another order.
        DEPLOY: there was a deploy since the row was saved, and the run has several steps of this name.
        SPARE: the row belongs to the cleanup that the run did after it had failed. The run was then retried with
            `force`.
    """

    ORDER = enum.auto()
    DEPLOY = enum.auto()
    SPARE = enum.auto()


class Doubt(NamedTuple):
    """A suspicion that a replay has matched the step `request` with the saved row of a different step.

    It arises when the step's data (the values in its function and arguments) differ from the row's data.
    """

    reason: Reason
    request: Request
    row: StepRow

    @property
    def mismatch(self) -> Mismatch:
        """The mismatch with which the run pauses if a further replay confirms that the step's data have changed."""
        step = named(self.row.kind, self.row.name, self.row.count)
        if self.reason is Reason.ORDER:
            return Mismatch(
                f"the steps of one name come in another order, so another step would get the outcome of the {step}: "
                f"loop over a sorted list instead of a set, or {ADVICE}"
            )
        return Mismatch(
            f"since a deploy, the {step} has another function or other data in its objects, and its name repeats. If "
            "only a setting has changed, `resume` accepts the saved outcomes. If the steps now divide their work "
            f"differently, as with another batch size, deploy the earlier code first, or {ADVICE}",
            MismatchKind.OTHER_DATA,
        )


class Comparison:
    """Detects, in one replay, the steps whose data have changed since their rows were saved.

    A step's data are the values inside its function and its argument objects. They are compared by their digests.

    Attributes:
        asked: by step name, the data digests of all steps that the code has requested, in order.
        differences: each step whose data differ from its matched row, together with that row.
        suspects: the names of the steps in `differences`. It also names each step whose matched row was saved by
            another asyncio task.
        deployed: by step name, the first difference for which there was a deploy since the row was saved.
    """

    def __init__(self, history: History) -> None:
        self.asked: dict[str, list[str]] = defaultdict(list)
        self.differences: list[tuple[Request, StepRow]] = []
        self.suspects: set[str] = set()
        self.deployed: dict[str, Doubt] = {}
        self._history = history
        self._saved = Counter(row.name for row in history.unasked.values() if row.is_work and not row.is_spare)
        self._displaced: dict[object, StepRow] = {}  # the rows of `differences`, by their signature
        self._unbalanced: dict[str, dict[object, int]] = defaultdict(dict)  # see `_is_permutation`
        self._reordered: dict[str, Doubt] = {}
        self._repeated: dict[str, Doubt] = {}

    def note(self, requests: list[Request], rows: dict[Request, StepRow]) -> None:
        """Compare the data of new requests with the saved rows that they have matched, and record the differences."""
        unmatched = []
        for request in requests:
            if request.function is None:
                continue
            self.asked[request.name].append(self._history.compared_data(request))
            row = rows.get(request)
            if row is None:
                unmatched.append(request)
            elif self._history.differs(request, row):
                unmatched.append(request)
                self._note_difference(request, row)
            elif row.branch != request.branch:
                self.suspects.add(request.name)
            if request.name in self.deployed and self.is_repeated(request.name):
                self._repeated[request.name] = self.deployed[request.name]
        if self._displaced:
            for request in unmatched:
                self._check_order(request, rows.get(request))

    def is_repeated(self, name: str) -> bool:
        """Return whether the run has saved several steps of this name, or the code has asked for several."""
        return self._saved[name] > 1 or len(self.asked[name]) > 1

    def _note_difference(self, request: Request, row: StepRow) -> None:
        if is_reopened(row) or row.is_spare:  # the retry may have been meant to correct the data
            return
        self.differences.append((request, row))
        self.suspects.add(row.name)
        self._displaced[self._signature(row)] = row
        if self._history.is_deployed_since(row):
            self.deployed.setdefault(row.name, Doubt(Reason.DEPLOY, request, row))
        if self._is_permutation(request, row):
            self._reordered.setdefault(row.name, Doubt(Reason.ORDER, request, row))

    def _is_permutation(self, request: Request, row: StepRow) -> bool:
        """Record that a step's data differ from its saved row's data, and return whether only the order has changed.

        The result considers all steps of this name that have differed so far. It is True if these steps, taken
        together, have exactly the data of their rows.
        """
        counts = self._unbalanced[row.name]
        for signature, change in ((self._signature(request), 1), (self._signature(row), -1)):
            counts[signature] = counts.get(signature, 0) + change
            if counts[signature] == 0:
                del counts[signature]
        return not counts

    def _check_order(self, request: Request, taken: StepRow | None) -> None:
        """Check whether the saved row with this request's data was already matched with an earlier step of this replay.

        If so, the steps may come in another order than when they were saved. That suspicion is recorded as a `Doubt` in
        two cases: if the request has no saved outcome, so that its function would be called; or if there was a deploy
        since the row was saved.

        Args:
            taken: the row that the request has matched instead, if any.
        """
        own_row = self._displaced.get(self._signature(request))
        if own_row is None:
            return
        # If all the steps are saved, this proves nothing: the dates of "the last three days" shift like that each
        # night.
        would_run = taken is None or not taken.is_outcome
        if would_run or self._history.is_deployed_since(own_row):
            self._reordered.setdefault(request.name, Doubt(Reason.ORDER, request, own_row))

    def _signature(self, step: Request | StepRow) -> object:
        return step.name, step.digest, step.target, self._history.data_of(step)

    def moved_names(self) -> set[str]:
        """Return the names of the steps that seem to come in another order than when their rows were saved.

        Such a step was matched with a row that has other data, while a different row has exactly the step's data.
        """
        saved = {self._signature(row) for row in self._history.unasked.values()} | self._displaced.keys()
        names = {request.name for request, _ in self.differences if self._signature(request) in saved}
        return (names | self._reordered.keys()) - self._history.findings.unstable

    def masked_names(self) -> set[str]:
        """Return the names of the steps that further replays should compare without their generated fields.

        A generated field is a field with a default factory, such as `uuid4`, so it has another value in every replay.
        A step with such a field always differs from its saved row. That could hide a real change in its other fields.
        So a step's name is returned if those other fields differ from the row too.
        """
        names = set()
        for request, row in self.differences:
            if row.given_data and request.given_data != row.given_data:
                names.add(row.name)
        if not names:
            return names
        return names - self.moved_names() - self._history.findings.by_given_data

    @property
    def doubt(self) -> Doubt | None:
        """The most serious unresolved suspicion that a step was matched with another step's saved row, or None."""
        if self._reordered or self._repeated or self._history.passed_spares:
            return next(self._doubts(), None)
        return None

    def _doubts(self) -> Iterator[Doubt]:
        for doubt in (*self._reordered.values(), *self._repeated.values()):
            if doubt.row.name not in self._history.findings.unstable:
                yield doubt
        for request, row in self._history.passed_spares.items():
            yield Doubt(Reason.SPARE, request, row)
