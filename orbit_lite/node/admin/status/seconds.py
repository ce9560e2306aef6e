"""What a node did in each of the last seconds, and what its methods did in the last minute.

Metrics only count up, which suits monitoring systems: they scrape every 15 seconds, and store the values. People want
to see the last minutes at once. So a node compares its own counts once a second, and keeps the differences. That costs
the same however many calls there are.

A run of a workflow counts as one call, when it ends. The calls that launch, await and drive the run do not count: they
succeed although the run fails, and each takes only a part of its time.

A run's duration begins at its launch or its last retry, and includes its time in a queue. A refused launch counts as a
failed call, and a cancelled run does not. The number *launched* leaves out child runs and scheduled runs.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from orbit_lite.telemetry.metrics import Histogram, Sample

#: Seconds that a node remembers.
KEPT_SECONDS = 120
#: Methods are counted over the last `_SPANS` to `_SPANS + 1` spans of this many seconds.
_SPAN = 10
_SPANS = 6
_CALLS = "orbit_actor_call_duration_seconds"
_RUNS = "orbit_workflow_run_duration_seconds"
#: After the name of a workflow, these name its ended runs, and the calls that have launched a run.
RUNS, LAUNCHES = "$run", "$start"

#: Latency in microseconds → number of calls.
Latencies = Mapping[int, int]


@dataclass(frozen=True, slots=True)
class ActiveSecond:
    """The actor calls that ended in one second.

    Attributes:
        at: the end of that second, as Unix time.
    """

    at: int
    errors: int = 0
    latencies: Latencies = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ActiveMethod:
    """Statistics of the calls to one actor method in the last minute.

    Attributes:
        problem: the most frequent kind of error among the failed calls.
    """

    name: str
    errors: int = 0
    latencies: Latencies = field(default_factory=dict)
    problem: str = ""

    @property
    def calls(self) -> int:
        return sum(self.latencies.values())


def percentile(latencies: Latencies, percent: float) -> int:
    """Return the microseconds that `percent` (0 to 100) of all calls did not exceed; 0 without calls."""
    rank = max(1, math.ceil(sum(latencies.values()) * percent / 100))
    for duration in sorted(latencies):
        rank -= latencies[duration]
        if rank <= 0:
            return duration
    return 0


def rank_of(errors: int, latencies: Latencies) -> tuple[int, int]:
    """Return the key by which methods are sorted for operators: failing methods first, then the slowest."""
    return -errors, -percentile(latencies, 99)


def together(counts: Iterable[Latencies]) -> Counter[int]:
    """Add up several histograms of latencies into one."""
    total = Counter[int]()
    for one in counts:
        total.update(one)
    return total


#: Method and kind of error ("" = none) → how many durations each bucket of its histogram holds.
_Counts = Mapping[tuple[str, str], tuple[int, ...]]


class Activity:
    """Keeps a node's recent history of actor calls, per second and per method. Call `note` once a second."""

    def __init__(self) -> None:
        self._seconds: deque[ActiveSecond] = deque(maxlen=KEPT_SECONDS)
        self._bounds: tuple[int, ...] = ()
        self._counts: _Counts = {}
        self._snapshots: deque[_Counts] = deque([{}], maxlen=_SPANS + 1)
        self._noted = 0

    def note(self, at: int, samples: Iterable[Sample]) -> None:
        """Record the statistics of the actor calls in the second that ends at the Unix time `at`.

        `samples` are the current values of the node's metrics. The second's statistics are the difference between these
        values and the previous ones.
        """
        before, self._counts = self._counts, _as_users_count(dict(self._count(samples)))
        methods = [method for method in self._since(before) if not method.name.endswith(LAUNCHES)]
        latencies = together(method.latencies for method in methods)
        self._seconds.append(ActiveSecond(at, sum(method.errors for method in methods), latencies))
        self._noted += 1
        if self._noted % _SPAN == 0:
            self._snapshots.append(self._counts)

    def _count(self, samples: Iterable[Sample]) -> Iterator[tuple[tuple[str, str], tuple[int, ...]]]:
        for sample in samples:
            if sample.name in (_CALLS, _RUNS) and isinstance(sample.value, Histogram):
                if not self._bounds:
                    self._bounds = tuple(map(_microseconds, sample.value.bounds))
                name = sample.labels["method"] if sample.name == _CALLS else sample.labels["workflow"] + RUNS
                yield (name, _kind_of_error(sample.labels)), sample.value.counts

    def _since(self, before: _Counts) -> list[ActiveMethod]:
        """Return each method's calls and errors since the snapshot `before` was taken."""
        found: dict[str, dict[str, Latencies]] = {}
        for (name, kind), counts in self._counts.items():
            old = before.get((name, kind), ())
            if counts != old:
                latencies = Counter[int]()
                for bound, count, old_count in zip(self._bounds, counts, old or (0,) * len(counts), strict=True):
                    if count != old_count:
                        latencies[bound] += count - old_count  # several bounds may round to one microsecond
                if latencies:
                    found.setdefault(name, {})[kind] = latencies
        return [_method(name, kinds) for name, kinds in found.items()]

    def seconds(self, after: int = 0) -> Sequence[ActiveSecond]:
        """Return the statistics of each second that ended after this Unix time, the oldest first."""
        return [second for second in self._seconds if second.at > after]

    def methods(self, limit: int) -> Sequence[ActiveMethod]:
        """Return the last minute's call statistics for up to `limit` actor methods, in the order of `rank_of`."""
        methods = self._since(self._snapshots[0])
        return sorted(methods, key=lambda method: rank_of(method.errors, method.latencies))[:limit]


def _kind_of_error(labels: Mapping[str, str]) -> str:
    """Return how a sample's calls have failed, such as `ValueError (ORB-1400)`; "" if they have succeeded."""
    kind = labels.get("error_type", "")
    return f"{labels['exception_type']} ({kind})" if "exception_type" in labels else kind


def without_exception(problem: str) -> str:
    """Return only the code of an `ActiveMethod.problem` that names an exception's class, too."""
    return problem.rpartition(" (")[2].removesuffix(")")


def _as_users_count(counts: _Counts) -> _Counts:
    """Return the calls of plain methods, and of each workflow its runs and launches.

    A launch that has failed has no run, so it counts as a failed call of the workflow.
    """
    workflows = {name.removesuffix(LAUNCHES) for name, _ in counts if name.endswith(LAUNCHES)}
    kept = {}
    for (name, kind), buckets in counts.items():
        if kind and name.endswith(LAUNCHES):
            kept[name.removesuffix(LAUNCHES), kind] = buckets
        elif name.endswith((RUNS, LAUNCHES)) or ("$" not in name and name not in workflows):
            kept[name, kind] = buckets
    return kept


def _method(name: str, kinds: Mapping[str, Latencies]) -> ActiveMethod:
    errors = {kind: sum(latencies.values()) for kind, latencies in kinds.items() if kind}
    problem = max(errors, key=errors.__getitem__, default="")
    return ActiveMethod(name, sum(errors.values()), together(kinds.values()), problem)


def _microseconds(seconds: float) -> int:
    return round(min(seconds, 4294.0) * 1e6)
