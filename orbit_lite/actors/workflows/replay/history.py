"""Finds the saved row that belongs to each request of a replay, even after the workflow's code has changed.

A row says what was asked, and at which *place*: in which branch (task), after which outcome of that branch (`anchor`),
and after which outcome of the run (`after`). The place does not depend on the order in which asyncio runs tasks, since
all requests that one outcome causes are matched together. Steps, and requests that overlap, get their rows before they
begin. So unchanged code finds all rows exactly, and only changed code needs the looser keys.

`History.match` tries these rows in turn, each time for the requests that are still unmatched:

1. the rows of release 0.2.0, by their count; see `old_rows`
2. the steps that the same program has saved at this very place, whatever their data
3. the rows with equal keys at each of `_LEVELS`, from the exact level to the loosest
4. the steps that a retry has reopened, although their arguments have been corrected

A request that is still unmatched after that is new.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from orbit_lite.actors.runs.rows import KeyUse, RunRow, StepRow
from orbit_lite.actors.runs.states import RunState, StepKind, StepState
from orbit_lite.actors.workflows.replay.mismatches import (
    Mismatch,
    is_required,
    may_be_corrected,
    other_arguments,
    unclear_place,
    used_key,
)
from orbit_lite.actors.workflows.replay.old_rows import OldRows, estimate_positions, may_lack_rows
from orbit_lite.actors.workflows.replay.requests import LIMIT, Request, RequestId, id_of
from orbit_lite.actors.workflows.replay.tasks.branches import is_nested
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline

# Aliases for speed: a replay uses them for each row, and Python 3.11 is slow to look up a member of an enum.
_SLEEP: Final = StepKind.SLEEP
_STEP: Final = StepKind.STEP
_WAIT: Final = StepKind.WAIT
_PATCH: Final = StepKind.PATCH
_CANCEL: Final = StepKind.CANCEL

#: The row that each request has taken.
Matches = dict[Request, StepRow]


class _Level(NamedTuple):
    """One rule for matching requests with saved rows: it says in which properties the two must agree.

    Matching tries several such rules in turn, from the strictest to the loosest.
    """

    #: Returns the attributes that must be equal.
    attributes: Callable[[Request | StepRow], object]
    #: Whether the timer's duration or the step's data must be equal, too.
    with_detail: bool
    #: Whether both must have been asked for after the same outcome of the run.
    is_in_place: bool


def _level(*place: str, with_detail: bool) -> _Level:
    return _Level(attrgetter("kind", "name", "digest", "target", "launches", *place), with_detail, "after" in place)


_EXACT: Final = _level("anchor", "after", "task", with_detail=True)
_OTHER_TASK: Final = _level("anchor", "after", with_detail=True)
_OTHER_DATA: Final = _level("anchor", "after", "task", with_detail=False)
_IN_PLACE: Final = _level("anchor", "after", with_detail=False)
_ANY_TIME: Final = _level("anchor", with_detail=True)
_ANYWHERE: Final = _level(with_detail=True)
_SAME_ANCHOR: Final = _level("anchor", with_detail=False)
_BY_ORDER: Final = _level(with_detail=False)
#: From the exact match to the loosest.
_LEVELS: Final = (_EXACT, _OTHER_TASK, _OTHER_DATA, _IN_PLACE, _ANY_TIME, _ANYWHERE, _SAME_ANCHOR, _BY_ORDER)


class _Index(NamedTuple):
    """A lookup table of a run's saved step rows, by the key that one matching rule (`_Level`) compares.

    A row may still be listed after a request has been matched with it.
    """

    #: The rows by key, and again by key and branch, in the order in which they were asked for.
    rows: defaultdict[object, deque[StepRow]]
    #: By key and `after`, how many rows were asked for together.
    sizes: Counter[object]


@dataclass
class Findings:
    """What a replay has learned about the workflow's code, for use by further replays of the same code."""

    #: The durations of saved timers that the code still asks for. No timer of another duration gets such a row.
    durations: set[str] = field(default_factory=set)
    #: The names of the steps whose data differ from replay to replay. Their data decide nothing.
    unstable: set[str] = field(default_factory=set)
    #: The names of the steps that are compared without their generated fields.
    by_given_data: set[str] = field(default_factory=set)
    #: The names of the steps that come in another order. They take only rows with their own data.
    reordered: set[str] = field(default_factory=set)

    @property
    def count(self) -> int:
        """The total number of entries in the sets `durations`, `unstable` and `by_given_data`, but not `reordered`.

        Compare it before and after a replay, to see whether the replay has learned something new about the code.
        """
        return len(self.durations) + len(self.unstable) + len(self.by_given_data)


class History:
    """Matches the requests of one replay with the run's saved rows, and tracks which rows are still unmatched.

    Args:
        run: the run's row.
        rows: the rows of the run's steps, in the order of their numbers.
        findings: what earlier replays have learned. This replay adds to it.
        program: the `program_digest` of the running code, which changes with a deploy.
        timeline: the replay's time and position.
    """

    def __init__(
        self, run: RunRow, rows: Sequence[StepRow], findings: Findings, program: str, timeline: Timeline
    ) -> None:
        self.findings = findings
        self.program = program
        self.has_rows = bool(rows)
        self.has_spares = any(row.is_spare for row in rows)
        #: The first mismatch that was found.
        self.mismatch: Mismatch | None = None
        #: The rows that no request has taken.
        self.unasked = {id_of(row): row for row in rows if row.kind is not _CANCEL and row.kind is not _PATCH}
        #: The rows in `unasked` that the code must ask for.
        self.required = {id: row for id, row in self.unasked.items() if is_required(row)}
        #: The sleeps that have taken a row of another duration.
        self.retimed: list[Request] = []
        #: The requests that have taken a row of release 0.2.0, each with that row.
        self.old_matches: list[tuple[Request, StepRow]] = []
        #: The names of the steps of which release 0.3.0 has saved a row.
        self.earlier_names: set[str] = set()
        #: The digests of the data that the rows have saved.
        self.saved_data = {digest for row in rows for digest in (row.data, row.given_data) if digest}
        self._saved_digests = {(row.name, row.digest, data) for row in rows for data in (row.data, row.given_data)}
        #: The names of the steps with a row that lacks `launches`. These steps are matched without that field.
        self.untyped_names = {row.name for row in rows if row.kind is _STEP and not row.launches}
        #: The reopened steps whose keys were read, and that the code asks for with other arguments.
        self.used_keys: list[StepRow] = []
        #: The steps that have skipped a spare row only because their data differ, each with that row.
        self.passed_spares: Matches = {}

        self._timeline = timeline
        #: Whether `resume` or `cancel` has accepted other data under this program.
        self._is_accepted = run.accepted == program or any(row.kind is _CANCEL for row in rows)
        #: Whether a step that a deploy has added before saved steps pauses the run.
        self.keeps_order = run.keeps_order and not self._is_accepted
        #: A copy, since the indexes rely on it, and later findings must not change them.
        self._unstable = frozenset(findings.unstable)
        #: The ids of all rows and new requests.
        self._used_ids = set(self.unasked)
        #: By kind and name, the last count that was tried for a new request.
        self._last_counts: dict[tuple[StepKind, str], int] = {}
        #: The steps by their key `_IN_PLACE`, until the code has been at that place.
        self._by_place: dict[object, list[StepRow]] = defaultdict(list)
        #: The rows by kind, name and anchor. `_check_arguments` fills it.
        self._by_anchor: dict[object, deque[StepRow]] = defaultdict(deque)
        #: The index for each level, built when it is first needed.
        self._indexes: dict[_Level, _Index] = {}
        #: The reopened steps that a request with other plain arguments may take.
        self._correctable: list[StepRow] = []
        #: In a retried run, the names of the steps that have completed.
        self._completed: set[str] = set()
        #: By their `_claim`, the rows that a request from another place has taken, each with that request.
        self._loosely_taken: dict[object, tuple[StepRow, Request]] = {}

        outcomes = [row for row in rows if row.is_outcome and not row.is_added and row.kind is not _PATCH]
        #: The positions of the outcomes, except those of sleeps.
        self._step_positions = [row.number + 1 for row in outcomes if row.kind is not _SLEEP]

        old_rows = [row for row in self.unasked.values() if not row.branch]
        self.has_old_rows = bool(old_rows)
        self._old_rows: OldRows | None = None
        if old_rows:
            estimate_positions(old_rows, outcomes)
            self._old_rows = OldRows(old_rows, self.unasked, self.required, timeline, was_warned=run.was_warned)
        if rows:
            self._index_steps(was_retried=bool(run.retried))

        #: The rows that are not added, in the order in which they were asked for.
        self._expected = deque(sorted((row for row in self.unasked.values() if not row.is_added), key=_order))
        #: The last position from which the run has gone on, or -1.
        self.frontier = self._expected[-1].after if self._expected else -1
        if may_lack_rows(run, has_only_old_rows=len(old_rows) == len(self.unasked)):
            self.frontier = max(self.frontier, outcomes[-1].number + 1 if outcomes else 0)
        elif outcomes and run.status is RunState.WAITING:
            self.frontier = max(self.frontier, outcomes[-1].number + 1)

    def _index_steps(self, *, was_retried: bool) -> None:
        steps = [row for row in self.unasked.values() if row.is_work]
        if was_retried:
            steps = self._drop_replaced(steps)
            self._completed = {row.name for row in steps if row.status is StepState.COMPLETED and not row.is_spare}
            reopened = [row for row in steps if may_be_corrected(row) and not row.is_spare]
            self._correctable = [row for row in reopened if row.key_use or row.name not in self._completed]
        for row in steps:
            if row.launches and row.name in self.untyped_names:
                row.launches = ""
            if not row.branch:
                continue
            if not row.data:
                self.earlier_names.add(row.name)
            if row.is_added:
                continue
            if row.name in self.findings.reordered:
                self.required[id_of(row)] = row
            else:
                self._by_place[_IN_PLACE.attributes(row)].append(row)

    def _drop_replaced(self, steps: list[StepRow]) -> list[StepRow]:
        """Forget each failed step that a retry of the run has replaced by a new step. Return the remaining steps."""
        place_of = attrgetter("name", "branch", "after", "is_added")
        newest = {place_of(row): row for row in steps}
        for row in steps:
            if row.branch and not row.is_added and may_be_corrected(row) and newest[place_of(row)] is not row:
                del self.unasked[id_of(row)]
        return [row for row in steps if id_of(row) in self.unasked]

    # ------------------------------------------------------------ the data of steps

    def data_of(self, step: Request | StepRow) -> str:
        """Return the digest by which the data of a request or a saved row are compared.

        Release 0.3.0 computed this digest differently. If that release has saved any row with this step's name, its
        digest is used for all steps of that name, so that they stay comparable.
        """
        return step.values if step.name in self.earlier_names else self.compared_data(step)

    def compared_data(self, step: Request | StepRow) -> str:
        """Return the digest by which a step's data are compared with a saved row.

        Normally that is `step.data`. But fields with a default factory, such as `uuid4`, can differ in each replay. If
        earlier replays have found that for this step's name, the result is `step.given_data`, which leaves such fields
        out.
        """
        if step.given_data and step.name in self.findings.by_given_data:
            return step.given_data
        return step.data

    def differs(self, request: Request, row: StepRow) -> bool:
        """Return whether a step's data (the values in its function and arguments) differ from a saved row's data.

        The result is False if the row has no digest of its data.
        """
        if row.data:
            return self.compared_data(request) != self.compared_data(row)
        return bool(row.values) and request.values != row.values

    def is_deployed_since(self, row: StepRow) -> bool:
        """Return whether a row was saved by another version of the program than the version that runs now.

        The result is False once the run has accepted the running version, through a `resume` or a cancellation.
        """
        return row.program not in ("", self.program) and not self._is_accepted

    def _detail(self, item: Request | StepRow) -> str:
        """Return the value that tells otherwise equal requests apart: a timer's duration, or a step's data digest.

        This value may be different in a later replay of the same request. For a step whose data are known to differ in
        every replay, the result is "".
        """
        if item.kind is _SLEEP or item.kind is _WAIT:
            return item.hint
        return "" if item.name in self._unstable else self.data_of(item)

    def settle_spare(self, request: Request) -> StepRow | None:
        """Decide whether a step gets a spare row that it did not match at first because their data differ.

        A spare row is a row from the cleanup that a failed run did before it was retried with `force`. If further
        replays have shown that the step's data differ every time, the difference means nothing, and the step gets the
        row.

        Returns:
            The row if the step gets it; otherwise None.
        """
        row = self.passed_spares.pop(request)
        if request.name not in self.findings.unstable or id_of(row) not in self.unasked:
            return None
        self._take({}, request, row)
        return row

    # ------------------------------------------------------------ where the code stands

    def next_expected(self) -> StepRow | None:
        """Return the first saved row that the replayed code has not requested yet, or None.

        Some rows, such as those of timers, are optional: changed code need not request them. An optional row is skipped
        once the replay has passed the point at which the row was originally requested.
        """
        while self._expected:
            row = self._expected[0]
            id = id_of(row)
            if id in self.required or (id in self.unasked and row.after >= self._timeline.position):
                return row
            self._expected.popleft()
        return None

    def abandon(self, ids: Iterable[RequestId]) -> None:
        """Remove saved rows from the set of unmatched rows, because the workflow's code no longer requests them."""
        for id in ids:
            self.unasked.pop(id, None)

    # ------------------------------------------------------------ matching

    def has_saved(self, name: str, plain: str, data: tuple[str, str]) -> bool:
        """Return whether a row of this name has this digest of plain arguments, and one of these digests of data."""
        return any((name, plain, digest) in self._saved_digests for digest in data if digest)

    def match(self, requests: list[Request]) -> Matches:
        """Find the saved row of each request that the code has made since it last received an outcome.

        This also sets each request's `count`, its number among the requests of the same kind and name.

        Returns:
            The rows, by request. A request without a saved row is left out.
        """
        matches: Matches = {}
        if self._old_rows is not None:
            self._old_rows.match(requests, matches, partial(self._take, matches))
            self.mismatch = self.mismatch or self._old_rows.mismatch
        if self._by_place:
            self._match_unchanged(requests, matches)
        if self.unasked or self._loosely_taken:
            self._match_by_levels(requests, matches)
        if self._correctable:
            self._match_corrected(requests, matches)

        new_requests = [request for request in requests if request not in matches]
        if new_requests and self.unasked:
            self._check_arguments(new_requests)
        for request in new_requests:
            self._give_free_count(request)
        return matches

    def _take(self, matches: Matches, request: Request, row: StepRow) -> None:
        """Assign a saved row to a request: add the pair to `matches`, and remove the row from the unmatched rows."""
        id = id_of(row)
        del self.unasked[id]
        self.required.pop(id, None)
        self.passed_spares.pop(request, None)
        matches[request] = row
        request.count = row.count
        request.uuids = row.uuids
        if not row.branch:
            self.old_matches.append((request, row))
        elif _has_moved(request, row):
            self._loosely_taken[self._claim(row)] = (row, request)
            if request.kind is _SLEEP and request.target != LIMIT:
                self.retimed.append(request)

    def _give_free_count(self, request: Request) -> None:
        """Increase a new request's `count`, its number among the requests of its kind and name, until it is unique.

        Unique means that no saved row and no other request has the same kind, name and count.
        """
        key = (request.kind, request.name)
        while id_of(request) in self._used_ids:
            request.count = self._last_counts.get(key, request.count) + 1
            self._last_counts[key] = request.count
        self._used_ids.add(id_of(request))

    def _match_unchanged(self, requests: list[Request], matches: Matches) -> None:
        """Match steps with rows that the same version of the program has saved at the same point of the run.

        The code has not changed, so a step and a row match even if their data differ.

        Several steps may look alike, as in a `gather`. They are matched only if there are exactly as many such rows.
        They are paired by their data if that gives every step a row, or else by their tasks if that does. Otherwise
        they are paired in order.
        """
        groups = defaultdict(list)
        for request in requests:
            if request.work is not None and request not in matches:
                groups[_IN_PLACE.attributes(request)].append(request)
        for place, group in groups.items():
            rows = [row for row in self._by_place.pop(place, ()) if id_of(row) in self.unasked]
            if len(rows) != len(group) or any(map(self.is_deployed_since, rows)):
                continue
            if len(group) > 1:
                group.sort(key=_order)
                rows.sort(key=_order)
                for criterion in (attrgetter("task"), self._detail):  # a stable sort: the last criterion decides
                    if sorted(map(criterion, group)) == sorted(map(criterion, rows)):
                        group.sort(key=criterion)
                        rows.sort(key=criterion)
            for request, row in zip(group, rows, strict=True):
                self._take(matches, request, row)

    def _match_corrected(self, requests: list[Request], matches: Matches) -> None:
        """After a retry of the run, match each failed step with its row even if the step's arguments have changed.

        The user may have corrected the arguments. By keeping its old row, the step keeps its idempotency key,
        `step_key()`.

        If an earlier attempt has read that key, the run pauses until an operator confirms with `resume` that the step
        still does the same work.

        The step is not matched if no attempt has read the key, and another step of the same name has completed. The
        steps are then assumed to be in a loop, where other arguments mean another item rather than a correction.
        """
        place_of = attrgetter("kind", "name", "target", "launches", "branch", "anchor")
        names = {(request.branch, request.anchor): request.name for request in requests if request.work is not None}

        def is_renamed_item(row: StepRow) -> bool:
            return row.name in self._completed and names.get((row.branch, row.anchor), row.name) != row.name

        self._correctable = [
            row for row in self._correctable if id_of(row) in self.unasked and not is_renamed_item(row)
        ]
        by_place = {place_of(row): row for row in self._correctable}
        old_by_id = {id_of(row): row for row in self._correctable if not row.branch}
        for request in requests:
            if request in matches:
                continue
            row = by_place.pop(place_of(request), None) or old_by_id.get(id_of(request))
            if row is None:
                continue
            self._take(matches, request, row)
            if row.key_use is KeyUse.READ and request.digest != row.digest:
                self.used_keys.append(row)
                self.mismatch = self.mismatch or used_key(row)

    # ------------------------------------------------------------ matching by levels

    def _match_by_levels(self, requests: list[Request], matches: Matches) -> None:
        for level in _LEVELS:
            unmatched = [request for request in requests if request not in matches]
            if not unmatched:
                return
            if level is _OTHER_DATA:
                self._check_claims(unmatched)
            if level.is_in_place and not level.with_detail:
                # For a timer, its duration says more than its place.
                unmatched = [request for request in unmatched if request.work is not None]
            groups = defaultdict(list)
            for request in unmatched:
                groups[self._key(level, request)].append(request)
            for key, group in groups.items():
                self._match_group(level, key, group, matches)

    def _key(self, level: _Level, item: Request | StepRow) -> object:
        """Return the value that must be equal for a request and a saved row to match under the rule `level`.

        For a timer, the value includes how many steps had ended before it. Otherwise a timer after a step could match
        the row of a timer before that step, and would fire too early.
        """
        detail = self._detail(item) if level.with_detail else ""
        steps_before = bisect_right(self._step_positions, item.after) if item.kind is _SLEEP else 0
        return level.attributes(item), detail, steps_before

    def _build_index(self, level: _Level) -> _Index:
        index = _Index(defaultdict(deque), Counter())
        for row in sorted((row for row in self.unasked.values() if row.branch), key=_order):
            key = self._key(level, row)
            index.rows[key].append(row)
            index.rows[key, row.branch].append(row)
            index.sizes[key, row.after] += 1
        return index

    def _match_group(self, level: _Level, key: object, group: list[Request], matches: Matches) -> None:
        """Match a group of requests with saved rows. Under the matching rule `level`, all of them have the same `key`.

        The first unmatched rows may have been requested together in the original execution, as by `gather`. If their
        number equals the number of requests, the requests and the rows are paired in order. Otherwise each request
        takes a row that was saved for the same task.
        """
        if level not in self._indexes:
            self._indexes[level] = self._build_index(level)
        index = self._indexes[level]
        rows = self._first(index.rows[key], len(group))
        if not rows:
            return
        after = rows[0].after
        is_whole = len(group) == index.sizes[key, after] == sum(row.after == after for row in rows)
        if len(group) > 1:
            group.sort(key=_order)
        for rank, request in enumerate(group):
            if is_whole and level in (_EXACT, _OTHER_TASK):
                candidates = []
            else:
                candidates = self._first(index.rows[key, request.branch], 1)
            if is_whole and (not candidates or len(group) > 1):  # a new task may have shifted the branches' numbers
                candidates = [rows[rank]]
            elif level in (_ANYWHERE, _BY_ORDER) and not candidates and request.work is not None:
                # It may have moved between a loop and `gather`.
                candidates = [row for row in self._first(index.rows[key], 1) if is_nested(row.branch, request.branch)]
            if candidates and self._may_take(level, request, candidates[0]):
                self._take(matches, request, candidates[0])

    def _first(self, rows: deque[StepRow], count: int) -> list[StepRow]:
        """Return the unmatched rows among the first `count` rows of a queue, after dropping stale rows from its front.

        A row is stale if it is matched already, or if it is a timer that the code has gone past.
        """
        while rows:
            row = rows[0]
            is_passed = row.kind is _SLEEP and row.after < self._timeline.position
            if id_of(row) in self.unasked and not is_passed:
                break
            rows.popleft()
        return [row for row in islice(rows, count) if id_of(row) in self.unasked]

    def _may_take(self, level: _Level, request: Request, row: StepRow) -> bool:
        """Return whether a request may be matched with a saved row, given that their keys under `level` are equal.

        Equal keys do not always imply the same duration of a timer, or the same data of a step. This method decides
        whether such a difference prevents the match.
        """
        if request.kind is _SLEEP:
            is_surely_its_row = level.is_in_place or self._claim(request) == self._claim(row)
            return is_surely_its_row or row.hint not in self.findings.durations
        if not self.differs(request, row) or request.name in self._unstable:
            return True
        if request.name in self.findings.reordered:
            return False
        if row.is_spare:
            if self._timeline.position <= self.frontier:
                return True  # an earlier execution has taken it, or this step would have a row
            self.passed_spares[request] = row
            return False
        return request.anchor == row.anchor or not (row.is_added or may_be_corrected(row))

    # ------------------------------------------------------------ mismatches

    def _claim(self, item: Request | StepRow) -> object:
        """Return a strict matching key: a request and a saved row with equal keys certainly belong together."""
        return _ANY_TIME.attributes(item), self._detail(item), item.branch

    def _check_claims(self, requests: list[Request]) -> None:
        """Detect that a saved row was given to the wrong request, because one of `requests` fits that row exactly.

        The row has gone to an earlier request that fits it only loosely. If the row is a step's, record a mismatch,
        which pauses the run. If it is a timer's, record its duration in `findings`. The next replay then gives the row
        only to a timer of that duration.
        """
        for request in requests:
            taken = self._loosely_taken.get(self._claim(request))
            if taken is None:
                continue
            row, taker = taken
            if _EXACT.attributes(taker) == _EXACT.attributes(row) and request.task != row.task:
                continue  # a new task has the number of its branch
            if request.kind is _SLEEP:
                self.findings.durations.add(row.hint)
            else:
                self.mismatch = self.mismatch or unclear_place(row)

    def _check_arguments(self, new_requests: list[Request]) -> None:
        """Record a mismatch if a step that seems new is probably a saved step with changed arguments.

        That is assumed if a saved row is still unmatched, has the step's name, and was requested at the same point of
        the run.
        """
        if not self._by_anchor:
            for row in self.unasked.values():
                is_binding = not row.is_added and row.status is not StepState.CANCELLED and not may_be_corrected(row)
                if row.branch and is_binding:
                    self._by_anchor[row.kind, row.name, row.anchor].append(row)
        for request in new_requests:
            if request.work is None:
                continue
            rows = self._first(self._by_anchor[request.kind, request.name, request.anchor], 1)
            if not rows:
                continue
            row = rows[0]
            if _BY_ORDER.attributes(request) == _BY_ORDER.attributes(row) and not self.differs(request, row):
                self.mismatch = self.mismatch or unclear_place(row)
            else:
                self.mismatch = self.mismatch or other_arguments(row)
            return


def _has_moved(request: Request, row: StepRow) -> bool:
    """Return whether a replayed request comes at a different point of the run than its saved row records.

    That is so if a different asyncio task makes the request, or if the request follows a different outcome. A timer or
    a wait also counts as moved if its duration has changed.
    """
    if request.work is None and request.hint != row.hint:
        return True
    return request.anchor != row.anchor or request.branch != row.branch


def _order(item: Request | StepRow) -> tuple[int, list[int], int]:
    """Return a key that sorts requests, or their saved rows, in the order in which the workflow's code made them.

    The order does not depend on which of several concurrent tasks asyncio happened to run first.
    """
    return item.after, [*map(int, item.branch.split())], item.count
