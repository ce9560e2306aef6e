"""Checks the steps that have taken a row although a field inside their arguments has another value.

Such a field may be a setting, a random id or a client's counter. Or it tells the steps of one name apart, and then the
row is another step's. A second replay shows which fields are random, and which objects outlive the code, as clients do.
A setting is known by its origin.
"""

from __future__ import annotations

from collections import Counter, defaultdict

from orbit_lite._actors.workflows.history import Request, changed_fields, may_be_mended, shared_origins
from orbit_lite._actors.workflows.identity.origins import CLOCK, LOCAL
from orbit_lite._actors.workflows.runs import StepRow

_Paths = tuple[str, ...]


class FieldCheck:
    """earlier: by the number of their rows, the requests of a replay that was in doubt."""

    def __init__(self, earlier: dict[int, Request]) -> None:
        self._earlier = earlier
        self._takers: dict[int, Request] = {}
        self._requests: dict[str, list[Request]] = defaultdict(list)
        self._rounds: dict[object, Counter[object]] = defaultdict(Counter)  # the fields, by place in the code
        self._data: dict[tuple[str, str], list[StepRow]] = defaultdict(list)  # by name and changed path
        self._outdated: dict[object, StepRow] = {}  # by all that they have saved of their arguments
        #: By name, by the paths that are equal and that are not, and by the values of the former.
        self._clients: dict[str, dict[tuple[_Paths, _Paths], dict[object, tuple[Request, StepRow]]]] = {}

    def note(self, request: Request, row: StepRow | None) -> None:
        """Note a request of the replay, and the row that it has taken."""
        self._requests[request.name].append(request)
        self._rounds[request.place].update(request.fields.items())
        if row is None or may_be_mended(row) or not (changed := changed_fields(request, row)):
            return
        self._takers[row.number], lasting = request, []
        twin, equal = self._earlier.get(row.number), tuple(sorted(row.fields.keys() - changed))
        replaced = {path for marks in row.marks if {*marks} <= {*changed} for path in marks}
        for path in changed:
            is_random = twin is not None and twin.fields.get(path) != request.fields[path]
            if is_random or CLOCK in shared_origins(request, row, path):
                continue
            if twin is None or path in replaced or twin.holders[path].keys().isdisjoint(request.holders[path]):
                self._data[request.name, path].append(row)
                self._outdated[_whole(row)] = row
            elif "." in path:  # else it is a variable outside the workflow
                lasting.append(path)
        if lasting:
            suspects = self._clients.setdefault(request.name, {}).setdefault((equal, tuple(lasting)), {})
            suspects[_values(request, equal)] = request, row

    def rival_of(self, request: Request) -> StepRow | None:
        """Return a row that fits this request at least as well as the one that has it."""
        for (equal, changed), suspects in self._clients.get(request.name, {}).items():
            taker, row = suspects.get(_values(request, equal), (request, None))
            if _values(taker, changed) != _values(request, changed):
                return row
        return self._outdated.get(_whole(request)) if self._outdated else None

    def doubtful(self) -> StepRow | None:
        """Return a row that may be another step's, by all requests so far."""
        rows = [self.rival_of(one) for name in self._clients for one in self._requests[name]]
        for (name, path), changed in self._data.items():
            differs = len({one.fields[path] for one in self._requests[name] if path in one.fields}) > 1
            rows += [row for row in changed if differs or not self._is_setting(path, row)]
        if (found := next(filter(None, rows), None)) is not None:
            self._earlier |= self._takers
        return found

    def changed(self, row: StepRow) -> list[str]:
        """Return the paths of the fields in which a doubtful row differs from the request that has it."""
        return changed_fields(self._takers[row.number], row)

    def _is_setting(self, path: str, row: StepRow) -> bool:
        """The code may change a local object from round to round, so two rounds must show that it does not."""
        taker = self._takers[row.number]
        is_steady = self._rounds[taker.place][path, taker.fields[path]] > 1
        return any(is_steady or not origin.startswith(LOCAL) for origin in shared_origins(taker, row, path))


def _whole(one: Request | StepRow) -> object:
    return one.name, one.digest, one.target, *one.fields.items()


def _values(request: Request, paths: _Paths) -> object:
    return request.digest, request.target, *map(request.fields.get, paths)
