"""Finds the saved row of each request.

A row says what was asked, and where: in which branch, after which outcome of that branch (`anchor`), and after which
outcome of the run (`after`). None of it depends on the order in which asyncio runs tasks, since the requests that one
outcome causes are matched together. Steps, and requests that overlap, get their rows before they begin. So unchanged
code finds all rows exactly, and only changed code needs the looser keys.

A position is the number of an outcome's row plus one, and 0 before the first.
"""

from __future__ import annotations

import asyncio
import sys
from bisect import bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.workflows.replay.branches import Branch
from orbit_lite._values.forms import Form
from orbit_lite.errors import quote

#: The `target` of a timer that ends something else, as that of `asyncio.timeout` does.
LIMIT = "limit"
OTHER_PYTHON = (
    "release 0.2.0 has saved equal steps in an order that Python 3.12 has changed. If the run began on 3.11, finish it "
    "there; otherwise resume it"
)
ADVICE = 'put new code under `if self.context.patched("a name"):`'
_IF_UNCHANGED = ". If the code is the same, they come from a clock, chance, the order of a set, or a shared object"


class _Level(NamedTuple):
    """What a request and a row must have in common.

    Attributes:
        attributes: returns what must be equal.
        with_detail: their `History._detail` must be equal, too.
        is_in_place: they were asked for after the same outcome.
    """

    attributes: Callable[[Request | StepRow], object]
    with_detail: bool
    is_in_place: bool


def _level(*place: str, with_detail: bool) -> _Level:
    return _Level(attrgetter("kind", "name", "digest", "target", *place), with_detail, "after" in place)


_EXACT = _level("anchor", "after", "task", with_detail=True)
_OTHER_TASK = _level("anchor", "after", with_detail=True)
_OTHER_DATA = _level("anchor", "after", "task", with_detail=False)
_IN_PLACE = _level("anchor", "after", with_detail=False)
_ANY_TIME = _level("anchor", with_detail=True)
_ANYWHERE = _level(with_detail=True)
_SAME_ANCHOR = _level("anchor", with_detail=False)
_BY_ORDER = _level(with_detail=False)
#: From the exact match to the loosest.
_LEVELS = (_EXACT, _OTHER_TASK, _OTHER_DATA, _IN_PLACE, _ANY_TIME, _ANYWHERE, _SAME_ANCHOR, _BY_ORDER)

_id_of = attrgetter("kind", "name", "count")


@dataclass(eq=False, slots=True)
class Request:
    """Something that the code waits for. The attributes that `StepRow` has, too, are described there.

    Attributes:
        maker, waiter: the branches that have made it and that await it. context: the variables of the latter.
        serial: its number among the requests of its maker.
        depth: how many calls of `asyncio.wait_for` surround it, if the run has rows of release 0.2.0.
        form: the form of its result.
        work: what a step or a child does. function: the function that the code has given for that.
        row: its saved row, while that is no outcome. outcome: the row that the execution has yet to put in its place.
        signal: the name of the one that ends a wait or a child.
        cause: the exception of its last attempt, if that ran in this execution.
        on_end: the callback of its future, until it has an outcome. cancelled_at: when the cause of that came.
    """

    kind: str
    name: str
    count: int
    future: asyncio.Future[Any]
    began: int
    maker: Branch
    waiter: Branch
    serial: int
    digest: str = ""
    values: str = ""
    data: str = ""
    given_data: str = ""
    program: str = ""
    uuids: Mapping[str, list[int]] = field(default_factory=dict)
    target: str = ""
    hint: str = ""
    task: str = ""
    branch: str = ""
    anchor: int = 0
    after: int = 0
    due: int = 0
    depth: int = 0
    cancelled_at: int = 0
    has_outcome: bool = False
    context: Context | None = None
    form: Form | None = None
    function: Any = None
    work: Any = None
    row: StepRow | None = None
    outcome: StepRow | None = None
    signal: str = ""
    cause: BaseException | None = None
    on_end: Callable[[object], None] | None = None

    def __str__(self) -> str:
        return named(self.kind, self.name, self.count)

    def identify(self, row: StepRow) -> None:
        """Put into a row what was asked, and where."""
        row.values, row.target, row.hint = self.values, self.target, self.hint
        row.branch, row.anchor, row.after = self.branch, self.anchor, self.after
        row.data = self.data
        row.given_data = self.given_data
        row.program = self.program
        row.task = self.task
        if self.uuids:
            row.uuids = self.uuids

    @property
    def result_name(self) -> str:
        """What errors call its result."""
        return f"the result of the {named(self.kind, self.name, self.count)}"


@lru_cache(256)
def named(kind: str, name: str, count: int) -> str:
    """Return what errors call a request."""
    return f"{kind} {quote(name)!r}" + (f" (use {count})" if count > 1 else "")


@dataclass
class Findings:
    """What one replay has found out for the next ones of the same code.

    Attributes:
        durations: those of saved timers that the code still asks for. No timer of another duration gets such a row.
        unstable: the names of the steps whose data differ from replay to replay. Their data decide nothing.
        by_given_data: the names of the steps that are compared without their generated fields.
        reordered: the names of the steps that come in another order. They take only rows with their own data.
    """

    durations: set[str] = field(default_factory=set)
    unstable: set[str] = field(default_factory=set)
    by_given_data: set[str] = field(default_factory=set)
    reordered: set[str] = field(default_factory=set)

    @property
    def count(self) -> int:
        """How much was found."""
        return len(self.durations) + len(self.unstable) + len(self.by_given_data)


class History:
    """The rows of a run, for one replay.

    Attributes:
        position: of the newest outcome that the code has got. frontier: the last one from which the run went on; or -1.
        unasked: the rows that no request has taken. required: those of them that the code must ask for.
        retimed: the sleeps that have taken a row of another duration. old: the matches with rows of release 0.2.0.
        has_added: the code has got the outcome of an added request.
        misfit: how the code differs from the rows.
        program: the `program_digest` of the code.
        earlier_names: the names of the steps of which release 0.3.0 has saved a row.
        passed_spares: the steps that have not taken a spare row only because of their data, each with that row.
    """

    def __init__(self, run: RunRow, rows: Sequence[StepRow], findings: Findings, program: str) -> None:
        self.program = program
        self._is_accepted = run.accepted == program or any(row.kind == "cancel" for row in rows)
        self.position = 0
        self.misfit = ""
        self.retimed: list[Request] = []
        self.has_added = False
        self.old: list[tuple[Request, StepRow]] = []
        self._run, self.findings = run, findings
        outcomes = [row for row in rows if row.is_outcome and not row.is_added and row.kind != "patch"]
        self.unasked = {_id_of(row): row for row in rows if row.kind not in ("cancel", "patch")}
        old = [row for row in self.unasked.values() if not row.branch]
        for row in old:
            earlier = bisect_right(outcomes, (row.began, row.number - 1), key=attrgetter("at", "number"))
            row.after = min(outcomes[earlier - 1].number + 1, row.number) if earlier else 0
        self._old_timers = {(row.name, row.due - row.began): row for row in old if row.kind == "sleep" and row.due}
        self.has_old_rows = bool(old)
        self.required = {id: row for id, row in self.unasked.items() if _is_required(row)}
        self.earlier_names: set[str] = set()
        self.passed_spares: dict[Request, StepRow] = {}
        self._unstable = frozenset(findings.unstable)  # the indexes rely on it, so later findings must not change it
        self._used = set(self.unasked)
        self._by_place: dict[object, list[StepRow]] = defaultdict(list)
        self._correctable: list[StepRow] = []
        if rows:
            self._index_steps()
        self._expected = deque(sorted((row for row in self.unasked.values() if not row.is_added), key=_order))
        self.frontier = self._expected[-1].after if self._expected else -1
        # Release 0.2.0 has begun steps without a row.
        is_unknown = run.losses and not run.has_order and len(old) == len(self.unasked)
        if is_unknown or (outcomes and run.status == "waiting"):
            self.frontier = max(self.frontier, outcomes[-1].number + 1 if outcomes else 0)
        self._steps = [row.number + 1 for row in outcomes if row.kind != "sleep"]
        self._free: dict[tuple[str, str], int] = {}
        self._indexes: dict[_Level, tuple[dict[object, deque[StepRow]], Counter[object]]] = {}
        self._loosely_taken: dict[object, tuple[StepRow, Request]] = {}
        self._places: dict[object, deque[StepRow]] = defaultdict(deque)
        self._makers: dict[object, Request] = {}
        self._disturbed: set[object] = set()

    def _index_steps(self) -> None:
        steps = [row for row in self.unasked.values() if row.is_work]
        if self._run.retried:
            steps = self._drop_replaced(steps)
            completed = {row.name for row in steps if row.status == "completed" and not row.is_spare}
            reopened = [row for row in steps if may_be_mended(row) and not row.is_spare]
            self._correctable = [row for row in reopened if row.name not in completed]
        for row in steps:
            if not row.branch:
                continue
            if not row.data:
                self.earlier_names.add(row.name)
            if row.is_added:
                continue
            if row.name in self.findings.reordered:
                self.required[_id_of(row)] = row
            else:
                self._by_place[_IN_PLACE.attributes(row)].append(row)

    def _drop_replaced(self, steps: list[StepRow]) -> list[StepRow]:
        """Forget each failed step in whose place a retry has run a new step. Return the other steps."""
        place_of = attrgetter("name", "branch", "after", "is_added")
        newest = {place_of(row): row for row in steps}
        for row in steps:
            if row.branch and not row.is_added and may_be_mended(row) and newest[place_of(row)] is not row:
                del self.unasked[_id_of(row)]
        return [row for row in steps if _id_of(row) in self.unasked]

    # ------------------------------------------------------------ the data of steps

    def data_of(self, step: Request | StepRow) -> str:
        """Return the digest of a step's data that all rows of its name have."""
        return step.values if step.name in self.earlier_names else self.compared_data(step)

    def compared_data(self, step: Request | StepRow) -> str:
        """Return a step's `data` or `given_data`, whichever counts for its name."""
        return step.given_data if step.given_data and step.name in self.findings.by_given_data else step.data

    def differs(self, request: Request, row: StepRow) -> bool:
        """Return whether a step is known to have other data than a row."""
        if row.data:
            return self.compared_data(request) != self.compared_data(row)
        return bool(row.values) and request.values != row.values

    def is_deployed_since(self, row: StepRow) -> bool:
        """Return whether another program has saved a row, and neither `resume` nor `cancel` has accepted that."""
        return row.program not in ("", self.program) and not self._is_accepted

    def _detail(self, item: Request | StepRow) -> str:
        """Return what tells a request from similar requests, but may change: a timer's duration, or a step's data."""
        if item.kind in ("sleep", "wait"):
            return item.hint
        return "" if item.name in self._unstable else self.data_of(item)

    def settle_spare(self, request: Request) -> StepRow | None:
        """Give a step the spare row that it has passed, if its data have turned out to say nothing."""
        row = self.passed_spares.pop(request)
        if request.name not in self.findings.unstable or _id_of(row) not in self.unasked:
            return None
        self._take(request, row, {})
        return row

    # ------------------------------------------------------------ where the code stands

    def next_expected(self) -> StepRow | None:
        """Return the first row that the code has yet to ask for. It may go past a row that is not required."""
        while self._expected:
            id = _id_of(row := self._expected[0])
            if id in self.required or (id in self.unasked and row.after >= self.position):
                return row
            self._expected.popleft()
        return None

    def abandon(self, ids: Iterable[Any]) -> None:
        """Forget rows that the code no longer asks for."""
        for id in ids:
            self.unasked.pop(id, None)

    # ------------------------------------------------------------ matching

    def match(self, requests: list[Request]) -> dict[Request, StepRow]:
        """Return the rows of the requests that the code has made since its last outcome, and set their counts."""
        found: dict[Request, StepRow] = {}
        if self.has_old_rows:
            self._match_old(requests, found)
        if self._by_place:
            self._match_unchanged(requests, found)
        for level in _LEVELS if self.unasked or self._loosely_taken else ():
            if not (rest := [one for one in requests if one not in found]):
                break
            if level is _OTHER_DATA:
                self._check_claims(rest)
            if level.is_in_place and not level.with_detail:
                rest = [one for one in rest if one.work is not None]  # a duration says more than a place
            groups = defaultdict(list)
            for one in rest:
                groups[self._key(level, one)].append(one)
            for key, group in groups.items():
                self._match_group(level, key, group, found)
        if self._correctable:
            self._match_corrected(requests, found)
        new = [one for one in requests if one not in found] if found else requests
        if new and self.unasked:
            self._check_arguments(new)
        for one in new:
            while _id_of(one) in self._used:
                one.count = self._free[one.kind, one.name] = self._free.get((one.kind, one.name), one.count) + 1
            self._used.add(_id_of(one))
        return found

    def _match_unchanged(self, requests: list[Request], found: dict[Request, StepRow]) -> None:
        """Match equal steps with as many rows that the same program has saved at this place, whatever their data.

        Data and tasks decide the pairs only if they fit all of them. Otherwise the steps count in order.
        """
        groups = defaultdict(list)
        for request in requests:
            if request.work is not None and request not in found:
                groups[_IN_PLACE.attributes(request)].append(request)
        for place, group in groups.items():
            rows = [row for row in self._by_place.pop(place, ()) if _id_of(row) in self.unasked]
            if len(rows) != len(group) or any(map(self.is_deployed_since, rows)):
                continue
            if len(group) > 1:
                group.sort(key=_order)
                rows.sort(key=_order)
                for mark in (attrgetter("task"), self._detail):  # sorting is stable, so the last mark counts most
                    if sorted(map(mark, group)) == sorted(map(mark, rows)):
                        group.sort(key=mark)
                        rows.sort(key=mark)
            for request, row in zip(group, rows, strict=True):
                self._take(request, row, found)

    def _match_corrected(self, requests: list[Request], found: dict[Request, StepRow]) -> None:
        """Give a retried step its row, and so its key, although its plain arguments have been corrected.

        Once a step of its name has completed, other arguments mean another item of a loop, which needs its own key.
        """
        place_of = attrgetter("kind", "name", "target", "branch", "anchor")
        self._correctable = [row for row in self._correctable if _id_of(row) in self.unasked]
        by_place = {place_of(row): row for row in self._correctable}
        by_count = {_id_of(row): row for row in self._correctable if not row.branch}  # of release 0.2.0
        for request in requests:
            if request not in found:
                row = by_place.pop(place_of(request), None) or by_count.get(_id_of(request))
                if row is not None:
                    self._take(request, row, found)

    def _key(self, level: _Level, item: Request | StepRow) -> object:
        """A timer never matches across a step, or it could be early."""
        detail = self._detail(item) if level.with_detail else ""
        steps_before = bisect_right(self._steps, item.after) if item.kind == "sleep" else 0
        return level.attributes(item), detail, steps_before

    def _claim(self, item: Request | StepRow) -> object:
        """Return what a request has in common with a row that is surely its own."""
        return _ANY_TIME.attributes(item), self._detail(item), item.branch

    def _match_group(self, level: _Level, key: object, group: list[Request], found: dict[Request, StepRow]) -> None:
        """Pair equal requests with as many rows that were asked for together, or else each with a row of its branch."""
        if level not in self._indexes:
            index, sizes = self._indexes.setdefault(level, (defaultdict(deque), Counter()))
            for row in sorted((row for row in self.unasked.values() if row.branch), key=_order):
                index[own := self._key(level, row)].append(row)
                index[own, row.branch].append(row)
                sizes[own, row.after] += 1
        index, sizes = self._indexes[level]
        if not (rows := self._first(index[key], len(group))):
            return
        is_whole = len(group) == sizes[key, rows[0].after] == sum(row.after == rows[0].after for row in rows)
        for place, request in enumerate(sorted(group, key=_order) if len(group) > 1 else group):
            own_rows = [] if is_whole and level in (_EXACT, _OTHER_TASK) else self._first(index[key, request.branch], 1)
            if is_whole and (not own_rows or len(group) > 1):  # a new task may have shifted the branches' numbers
                own_rows = [rows[place]]
            elif level in (_ANYWHERE, _BY_ORDER) and not own_rows and request.work is not None:
                # It may have moved between a loop and `gather`.
                own_rows = [row for row in self._first(index[key], 1) if is_nested(row.branch, request.branch)]
            if own_rows and self._may_take(level, request, own_rows[0]):
                self._take(request, own_rows[0], found)

    def _first(self, rows: deque[StepRow], count: int) -> list[StepRow]:
        """Return the first rows that can still be taken."""
        while rows and (
            _id_of(row := rows[0]) not in self.unasked or (row.kind == "sleep" and row.after < self.position)
        ):
            rows.popleft()
        return [row for row in islice(rows, count) if _id_of(row) in self.unasked]

    def _may_take(self, level: _Level, request: Request, row: StepRow) -> bool:
        if request.kind == "sleep":
            is_own = level.is_in_place or self._claim(request) == self._claim(row)
            return is_own or row.hint not in self.findings.durations
        if not self.differs(request, row) or request.name in self._unstable:
            return True
        if request.name in self.findings.reordered:
            return False
        if row.is_spare:
            if self.position <= self.frontier:  # an earlier execution has taken it, or this step would have a row
                return True
            self.passed_spares[request] = row
            return False
        return request.anchor == row.anchor or not (row.is_added or may_be_mended(row))

    def _take(self, request: Request, row: StepRow, found: dict[Request, StepRow]) -> None:
        del self.unasked[id := _id_of(row)]
        self.required.pop(id, None)
        self.passed_spares.pop(request, None)
        found[request], request.count, request.uuids = row, row.count, row.uuids
        if not row.branch:
            self.old.append((request, row))
        elif _has_moved(request, row):
            self._loosely_taken[self._claim(row)] = row, request
            if request.kind == "sleep" and request.target != LIMIT:
                self.retimed.append(request)

    def _check_claims(self, requests: list[Request]) -> None:
        """Notice a request whose row has gone to one that fitted less well."""
        for one in requests:
            if taken := self._loosely_taken.get(self._claim(one)):
                row, taker = taken
                if _EXACT.attributes(taker) == _EXACT.attributes(row) and one.task != row.task:
                    continue  # a new task has the number of its branch
                if one.kind == "sleep":
                    self.findings.durations.add(row.hint)
                else:
                    self._doubt(row)

    def _check_arguments(self, new: list[Request]) -> None:
        """Notice a request that stands in the place of a saved step of its name."""
        if not self._places:
            for row in self.unasked.values():
                if row.branch and not row.is_added and row.status != "cancelled" and not may_be_mended(row):
                    self._places[row.kind, row.name, row.anchor].append(row)
        for one in (one for one in new if one.work is not None):
            for row in self._first(self._places[one.kind, one.name, one.anchor], 1):
                if (one.digest, one.target) == (row.digest, row.target) and not self.differs(one, row):
                    self._doubt(row)
                else:
                    self.misfit = self.misfit or other_arguments(row)
                return

    def _doubt(self, one: Request | StepRow) -> None:
        problem = f"it is unclear to which place in the code the saved {named(*_id_of(one))} belongs"
        self.misfit = self.misfit or f"{problem}: give a new step a new name, or {ADVICE}"

    # ------------------------------------------------------------ rows of release 0.2.0, which has matched by count

    def _match_old(self, requests: list[Request], found: dict[Request, StepRow]) -> None:
        refused: dict[Request, StepRow] = {}
        for one in requests:
            if (row := self.unasked.get(_id_of(one))) is not None and row.branch:
                row = None
            if one.kind != "sleep":
                self._check_old_order(one, row)
            elif (
                row is not None
                and row.is_outcome
                and (rival := self._old_timers.get((one.name, one.due - one.began)))
                and _id_of(rival) in self.unasked
            ):
                self.required[_id_of(rival)] = rival  # if nothing else asks for it, a timer before it was removed
            if row is not None and _fits_old(one, row):
                self._take(one, row, found)
            elif row is not None:
                refused[one] = row
        for row in refused.values():  # the branches may have come in another order
            fitting = [one for one in requests if one not in found and _fits_old(one, row)]
            if len(fitting) == 1 or (fitting and row.kind == "sleep"):
                self._take(next((one for one in fitting if one in refused), fitting[0]), row, found)
        for one, row in refused.items():
            if _id_of(row) not in self.unasked or may_be_mended(row):
                continue
            if one.kind != "sleep":
                self.misfit = self.misfit or other_arguments(row)
            elif one not in found and row.is_outcome and one.target == LIMIT:
                self._doubt(row)
            elif one not in found and (self.required or not row.is_outcome):  # its duration has changed
                self._take(one, row, found)

    def _check_old_order(self, request: Request, row: StepRow | None) -> None:
        """Notice if equal requests of several branches may come in another order than they did."""
        key = request.kind, request.name, request.digest
        last = self._makers.pop(key, request)
        if row is not None:
            self._makers[key] = request
            if self.has_added or row.began != request.began:
                self._disturbed.add(key)
        if last.maker is not request.maker and key in self._disturbed and (row or last.after == request.after):
            self._doubt(last)
        is_mixed = last.maker is not request.maker and last.after == request.after and last.depth != request.depth
        if is_mixed and sys.version_info >= (3, 12) and not self._run.was_warned:
            self.misfit = self.misfit or OTHER_PYTHON


def other_arguments(row: StepRow) -> str:
    """Return the misfit of a step that differs from its row."""
    return f"the {named(*_id_of(row))} has other arguments than when it ran, or another actor: {ADVICE}{_IF_UNCHANGED}"


def _has_moved(request: Request, row: StepRow) -> bool:
    """Return whether a request takes the row of another place, or a timer the row of another duration."""
    if request.work is None and request.hint != row.hint:
        return True
    return request.anchor != row.anchor or request.branch != row.branch


def is_nested(branch: str, other: str) -> bool:
    """Return whether one of two branches descends from the other."""
    return branch.startswith(f"{other} ") or other.startswith(f"{branch} ")


def _fits_old(request: Request, row: StepRow) -> bool:
    if (request.kind, request.name, request.digest) != (row.kind, row.name, row.digest):
        return False
    if row.kind != "sleep":
        return True
    duration = request.due - request.began
    return row.at - row.began >= duration if row.is_outcome else row.due - row.began == duration


def _is_required(row: StepRow) -> bool:
    """Return whether code that no longer asks for a row would leave an effect or a signal behind."""
    return (
        not row.is_added
        and row.kind != "sleep"
        and (row.is_outcome or row.kind == "child" or bool(row.attempts or row.calls))
    )


def is_reopened(row: StepRow) -> bool:
    """Return whether a retry has opened a step again, and the step has not ended since."""
    return bool(row.spent) and not row.is_outcome


def may_be_mended(row: StepRow) -> bool:
    """Return whether a retry has opened a step again. Its arguments may be why the run had failed."""
    return is_reopened(row) and not _is_required(row)


def _order(one: Request | StepRow) -> tuple[int, list[int], int]:
    return one.after, [*map(int, one.branch.split())], one.count
