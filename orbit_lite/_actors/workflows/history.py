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
from typing import Any

from orbit_lite._actors.workflows.branches import Branch
from orbit_lite._actors.workflows.runs import RunRow, StepRow
from orbit_lite._values.forms import Form
from orbit_lite.errors import quote

#: The `target` of a timer that ends something else, as that of `asyncio.timeout` does.
LIMIT = "limit"
OTHER_PYTHON = (
    "release 0.2.0 has saved equal steps in an order that Python 3.12 has changed. If the run began on 3.11, finish it "
    "there; otherwise resume it"
)
ADVICE = 'put new code under `if self.context.patched("a name"):`'
_IF_UNCHANGED = ". If the code is the same, they come from a clock, chance, or an object that something else changes"

#: What must be equal for a match, from the exact key to the loosest.
_KEYS = [
    attrgetter("kind", "name", "digest", "target", *names.split())
    for names in (
        "values hint anchor after task",
        "values hint anchor after",
        "values anchor after",
        "anchor after",
        "values hint anchor",
        "values hint",
        "values anchor",
        "values",
        "anchor",
        "",
    )
]
#: Places in that list: the keys without only the hint, without the values too, without `after`, and without any place.
_IN_PLACE, _OTHER_SETTINGS, _ANY_TIME, _ANYWHERE = 2, 3, 4, 5
_id_of = attrgetter("kind", "name", "count")


@dataclass(eq=False, slots=True)
class Request:
    """Something that the code waits for. The attributes that `StepRow` has, too, are described there.

    Attributes:
        maker, waiter: the branches that have made it and that await it. context: the variables of the latter.
        serial: its number among the requests of its maker. place: the calls that have led to it, if it has `fields`.
        depth: how many calls of `asyncio.wait_for` surround it, if the run has rows of release 0.2.0.
        form, returns: the form of its result, and the annotation.
        work: what a step or a child does. holders: for each of `fields`, the mutable objects around it, by id.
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
    fields: Mapping[str, str] = field(default_factory=dict)
    holders: dict[str, dict[int, object]] = field(default_factory=dict)
    origins: dict[str, str] = field(default_factory=dict)
    marks: Sequence[list[str]] = ()
    place: tuple[Any, ...] = ()
    uuids: Mapping[str, list[int]] = field(default_factory=dict)
    target: str = ""
    hint: str = ""
    function: str = ""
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
    returns: Any = Any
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
        row.function, row.task = self.function, self.task
        if self.fields or self.uuids:
            row.fields, row.origins, row.marks, row.uuids = self.fields, self.origins, self.marks, self.uuids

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
        requests: see `FieldCheck`.
    """

    durations: set[str] = field(default_factory=set)
    requests: dict[int, Request] = field(default_factory=dict)

    @property
    def count(self) -> int:
        """How much was found."""
        return len(self.durations) + len(self.requests)


class History:
    """The rows of a run, for one replay.

    Attributes:
        position: of the newest outcome that the code has got. frontier: the last one from which the run went on; or -1.
        unasked: the rows that no request has taken. required: those of them that the code must ask for.
        retimed: the sleeps that have taken a row of another duration. old: the matches with rows of release 0.2.0.
        has_added: the code has got the outcome of an added request.
        misfit: how the code differs from the rows.
    """

    def __init__(self, run: RunRow, rows: Sequence[StepRow], findings: Findings) -> None:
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
        self._expected = deque(sorted((row for row in self.unasked.values() if not row.is_added), key=_order))
        self.frontier = self._expected[-1].after if self._expected else -1
        # Release 0.2.0 has begun steps without a row.
        is_unknown = run.losses and not run.has_order and len(old) == len(self.unasked)
        if is_unknown or (outcomes and run.status == "waiting"):
            self.frontier = max(self.frontier, outcomes[-1].number + 1 if outcomes else 0)
        self._steps = [row.number + 1 for row in outcomes if row.kind != "sleep"]
        self._used = set(self.unasked)
        self._free: dict[tuple[str, str], int] = {}
        self._indexes: dict[int, tuple[dict[object, deque[StepRow]], Counter[object]]] = {}
        self._loosely_taken: dict[object, tuple[StepRow, Request]] = {}
        self._places: dict[object, deque[StepRow]] = defaultdict(deque)
        self._makers: dict[object, Request] = {}
        self._disturbed: set[object] = set()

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
        for level in range(len(_KEYS) if self.unasked or self._loosely_taken else 0):
            if not (rest := [one for one in requests if one not in found]):
                break
            if level == _IN_PLACE:
                self._check_claims(rest)
            if level in (_IN_PLACE, _OTHER_SETTINGS):
                rest = [one for one in rest if one.work is not None]  # a duration says more than a place
            groups = defaultdict(list)
            for one in rest:
                groups[self._key(level, one)].append(one)
            for key, group in groups.items():
                self._match_group(level, key, group, found)
        new = [one for one in requests if one not in found] if found else requests
        if new and self.unasked:
            self._check_arguments(new)
        for one in new:
            while _id_of(one) in self._used:
                one.count = self._free[one.kind, one.name] = self._free.get((one.kind, one.name), one.count) + 1
            self._used.add(_id_of(one))
        return found

    def _key(self, level: int, one: Request | StepRow) -> object:
        """A timer never matches across a step, or it could be early."""
        return _KEYS[level](one), one.kind == "sleep" and bisect_right(self._steps, one.after)

    def _match_group(self, level: int, key: object, group: list[Request], found: dict[Request, StepRow]) -> None:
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
            own_rows = [] if is_whole and level < _IN_PLACE else self._first(index[key, request.branch], 1)
            if is_whole and (not own_rows or len(group) > 1):  # a new task may have shifted the branches' numbers
                own_rows = [rows[place]]
            elif level == _ANYWHERE and not own_rows and request.work is not None:  # between a loop and `gather`
                own_rows = [row for row in self._first(index[key], 1) if _is_nested(row.branch, request.branch)]
            if own_rows and self._may_take(level, request, own_rows[0]):
                self._take(request, own_rows[0], found)

    def _first(self, rows: deque[StepRow], count: int) -> list[StepRow]:
        """Return the first rows that can still be taken."""
        while rows and (
            _id_of(row := rows[0]) not in self.unasked or (row.kind == "sleep" and row.after < self.position)
        ):
            rows.popleft()
        return [row for row in islice(rows, count) if _id_of(row) in self.unasked]

    def _may_take(self, level: int, request: Request, row: StepRow) -> bool:
        if request.kind == "sleep":
            return _claim(request) == _claim(row) or level < _IN_PLACE or row.hint not in self.findings.durations
        if level <= _IN_PLACE or not (changed := changed_fields(request, row)):
            return True
        if level == _OTHER_SETTINGS and not all(shared_origins(request, row, path) for path in changed):
            return False
        return not may_be_mended(row) and (request.anchor == row.anchor or "" in row.origins or not row.is_added)

    def _take(self, request: Request, row: StepRow, found: dict[Request, StepRow]) -> None:
        del self.unasked[id := _id_of(row)]
        self.required.pop(id, None)
        found[request], request.count, request.uuids = row, row.count, row.uuids
        if not row.branch:
            self.old.append((request, row))
        elif _claim(request) != _claim(row):
            is_other_function = request.work is not None and request.hint != row.hint
            if row.function and {*row.function.split()}.isdisjoint(request.function.split()) and not may_be_mended(row):
                self._doubt(row)
            self._loosely_taken[_KEYS[_ANYWHERE](row) if is_other_function else _claim(row)] = row, request
            if request.kind == "sleep" and request.target != LIMIT:
                self.retimed.append(request)

    def _check_claims(self, requests: list[Request]) -> None:
        """Notice a request whose row has gone to one that fitted less well."""
        for one in requests:
            if taken := self._loosely_taken.get(_claim(one)) or self._loosely_taken.get(_KEYS[_ANYWHERE](one)):
                row, taker = taken
                if _KEYS[0](taker) == _KEYS[0](row) and one.task != row.task:  # a new task has the number of its branch
                    continue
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
                if (one.digest, one.target, one.values) == (row.digest, row.target, row.values):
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


def changed_fields(request: Request, row: StepRow) -> list[str]:
    """Return the paths of the fields that both have, with different values."""
    return [path for path, value in row.fields.items() if request.fields.get(path, value) != value]


def shared_origins(request: Request, row: StepRow, path: str) -> list[str]:
    """Return the origins of a field that both have."""
    starts = [start for start in row.origins if not start or f"{path}.".startswith(f"{start}.")]
    return [row.origins[start] for start in starts if row.origins[start] == request.origins.get(start)]


def other_arguments(row: StepRow, paths: Sequence[str] = ()) -> str:
    """Return the misfit of a step that differs from its row, in these fields if that is known."""
    fields = quote(", ".join(filter(None, (path.lstrip("0123456789") for path in paths))))
    where = f" in {fields}" if fields else " or another actor"
    return f"the {named(*_id_of(row))} has other arguments than when it ran,{where}: {ADVICE}{_IF_UNCHANGED}"


def _is_nested(branch: str, other: str) -> bool:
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


def may_be_mended(row: StepRow) -> bool:
    """Return whether a retry has opened a step again. Its arguments may be why the run had failed."""
    return bool(row.spent) and not _is_required(row)


def _order(one: Request | StepRow) -> tuple[int, list[int], int]:
    return one.after, [*map(int, one.branch.split())], one.count


def _claim(one: Request | StepRow) -> object:
    return _KEYS[_ANY_TIME](one), one.branch
