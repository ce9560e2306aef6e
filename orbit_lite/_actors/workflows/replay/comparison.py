"""Decides what follows when a step's objects hold other data in a replay than its row has saved.

A changed setting cannot be told from a changed batch size, so facts about the run decide. Usually the step keeps its
outcome, and the log gets a warning. Three facts raise a doubt instead:

    ORDER    another step of that name has the row's data, so the steps come in another order
    DEPLOY   the program has been deployed since the row was saved, and the name repeats in the run
    SPARE    the row is left from the cleanup before a forced retry, so this may be another step

While there is a doubt, the run does nothing. `proof` replays it again. If the data differ again, they hold a time, a
random value or a client's state, and say nothing about which step it is. Otherwise ORDER and DEPLOY pause the run, and
with SPARE the step runs.
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from orbit_lite._actors.runs.rows import StepRow
from orbit_lite._actors.workflows.replay.history import History
from orbit_lite._actors.workflows.replay.mismatches import ADVICE, Mismatch, MismatchKind, is_reopened
from orbit_lite._actors.workflows.replay.requests import Request, named


class Reason(enum.Enum):
    """See the table above."""

    ORDER = enum.auto()
    DEPLOY = enum.auto()
    SPARE = enum.auto()


class Doubt(NamedTuple):
    """A row that may not be the row of this request."""

    reason: Reason
    request: Request
    row: StepRow

    @property
    def mismatch(self) -> Mismatch:
        """Why the run pauses."""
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
    """Compares the steps of one replay with their rows.

    Attributes:
        asked: by name, the data of all steps that the code has asked for, in order.
        differences: the steps that have taken a row with other data, each with that row.
        suspects: the names of those steps, and of steps that have taken the row of another task.
        deployed: by name, the first difference from a row that another program has saved.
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
        """Note the requests that the code has made together, and the rows that they have taken."""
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
        """Return whether the run has saved two steps of a name, or the code has asked for two."""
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
        """Count a difference. Return whether the steps of its name have now only exchanged their rows."""
        counts = self._unbalanced[row.name]
        for signature, change in ((self._signature(request), 1), (self._signature(row), -1)):
            counts[signature] = counts.get(signature, 0) + change
            if counts[signature] == 0:
                del counts[signature]
        return not counts

    def _check_order(self, request: Request, taken: StepRow | None) -> None:
        """Notice a step whose data are in a row that another step has taken."""
        own_row = self._displaced.get(self._signature(request))
        if own_row is None:
            return
        # Between saved steps alone it proves nothing: the dates of "the last three days" shift like that each night.
        would_run = taken is None or not taken.is_outcome
        if would_run or self._history.is_deployed_since(own_row):
            self._reordered.setdefault(request.name, Doubt(Reason.ORDER, request, own_row))

    def _signature(self, step: Request | StepRow) -> object:
        return step.name, step.digest, step.target, self._history.data_of(step)

    def moved_names(self) -> set[str]:
        """Return the names of the steps that have taken a row with other data, although another row has their data."""
        saved = {self._signature(row) for row in self._history.unasked.values()} | self._displaced.keys()
        names = {request.name for request, _ in self.differences if self._signature(request) in saved}
        return (names | self._reordered.keys()) - self._history.findings.unstable

    def masked_names(self) -> set[str]:
        """Return the names of the steps that differ also outside their generated fields, which would mask that."""
        names = set()
        for request, row in self.differences:
            if row.given_data and request.given_data != row.given_data:
                names.add(row.name)
        if not names:
            return names
        return names - self.moved_names() - self._history.findings.by_given_data

    @property
    def doubt(self) -> Doubt | None:
        """The gravest doubt that is not settled."""
        if self._reordered or self._repeated or self._history.passed_spares:
            return next(self._doubts(), None)
        return None

    def _doubts(self) -> Iterator[Doubt]:
        for doubt in (*self._reordered.values(), *self._repeated.values()):
            if doubt.row.name not in self._history.findings.unstable:
                yield doubt
        for request, row in self._history.passed_spares.items():
            yield Doubt(Reason.SPARE, request, row)
