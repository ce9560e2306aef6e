"""Checks the steps that have taken a row although a field inside their arguments has another value.

Such a field may be a setting, a random id or a client's counter. Or it tells the steps of one name apart, and then the
row is another step's. A second replay shows which fields are random, and which objects outlive the code, as clients do.
"""

from __future__ import annotations

from collections import Counter, defaultdict

from orbit_lite._actors.workflows.history import Request, changed_fields, may_be_mended
from orbit_lite._actors.workflows.runs import StepRow

_Paths = tuple[str, ...]


class FieldCheck:
    """earlier: by the number of their rows, the requests of a replay that was in doubt."""

    def __init__(self, earlier: dict[int, Request]) -> None:
        self._earlier = earlier
        self._takers: dict[int, Request] = {}
        self._requests: dict[str, list[Request]] = defaultdict(list)
        self._rounds: dict[object, Counter[object]] = defaultdict(Counter)  # the fields, by place in the code
        self._data: dict[tuple[str, str], StepRow] = {}  # by name and changed path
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
            if twin is not None and twin.fields.get(path) != request.fields[path]:
                continue
            if twin is None or path in replaced or twin.holders[path].keys().isdisjoint(request.holders[path]):
                self._data.setdefault((request.name, path), row)
            elif "." in path:  # else it is a variable outside the workflow
                lasting.append(path)
        if lasting:
            suspects = self._clients.setdefault(request.name, {}).setdefault((equal, tuple(lasting)), {})
            suspects[_values(request, equal)] = request, row

    def rival_of(self, request: Request) -> StepRow | None:
        """Return a row that fits the lasting objects of this request as well as those of the one that has it."""
        for (equal, changed), suspects in self._clients.get(request.name, {}).items():
            taker, row = suspects.get(_values(request, equal), (request, None))
            if _values(taker, changed) != _values(request, changed):
                return row
        return None

    def doubtful(self) -> StepRow | None:
        """Return a row that may be another step's, by all requests so far."""
        rows = [self.rival_of(one) for name in self._clients for one in self._requests[name]]
        for (name, path), row in self._data.items():
            values = [one.fields[path] for one in self._requests[name] if path in one.fields]
            is_alone = len(values) == self._rounds[self._takers[row.number].place][path, values[0]] == 1
            if len(set(values)) > 1 or (is_alone and row.may_repeat):
                rows.append(row)
        if (found := next(filter(None, rows), None)) is not None:
            self._earlier |= self._takers
        return found


def _values(request: Request, paths: _Paths) -> object:
    return request.digest, request.target, *map(request.fields.get, paths)
