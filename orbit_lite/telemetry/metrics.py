"""Counts and latencies in constant memory, and `Sample`, the type in which every part reports its counts.

This module reads no clock: durations are arguments. Latencies go into a histogram whose buckets grow by a constant
factor. So percentiles are accurate to about 9 % from a microsecond to an hour, and recording takes one search and one
addition. Samples are created only on request.
"""

from __future__ import annotations

import json
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from operator import add
from types import MappingProxyType
from typing import Any

#: Counts the calls of unknown methods and of those over the limit: peers choose the names.
OTHER_METHOD = "_OTHER"
#: Maximum number of error kinds counted per method, and the name for all others.
_KINDS, _OTHER_KIND = 20, "_OTHER"
#: How many numbers a histogram sorts at a time.
BATCH = 500
#: Labels of the metrics of all gRPC calls.
GRPC: Mapping[str, str] = MappingProxyType({"rpc_system_name": "grpc"})
#: Endings of the names of gauges whose sum has no meaning. `merge` takes the largest value.
_LARGEST = ("_seconds", "_ms", "_state", "_info")
_NO_LABELS: Mapping[str, str] = MappingProxyType({})


class Buckets:
    """The upper bounds of a histogram's buckets. The last bound is infinite.

    Args:
        shown: the bounds that monitoring systems get.
        fine: further bounds, which only make percentiles more accurate.
    """

    __slots__ = ("bounds", "shown")

    def __init__(self, shown: Iterable[float], fine: Iterable[float] = ()) -> None:
        self.shown = (*shown, math.inf)
        self.bounds = tuple(sorted({*fine, *self.shown}))


#: From a microsecond to an hour, each bound 9 % above the one before.
_FINE = [1e-6 * 2 ** (index / 8) for index in range(255)]
#: Durations of calls, in seconds, as OpenTelemetry's semantic conventions divide them.
CALLS = Buckets((0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10), _FINE)
#: The bounds that gRFC A66 and OpenTelemetry give to the durations of gRPC calls, in seconds.
_A66 = (
    *(0.00001, 0.00005, 0.0001, 0.0003, 0.0006, 0.0008, 0.001, 0.002, 0.003, 0.004, 0.005, 0.006, 0.008),
    *(0.01, 0.013, 0.016, 0.02, 0.025, 0.03, 0.04, 0.05, 0.065, 0.08, 0.1, 0.13, 0.16, 0.2, 0.25, 0.3, 0.4, 0.5),
    *(0.65, 0.8, 1, 2, 5, 10, 20, 50, 100),
)
#: Durations of gRPC calls. They have the bounds of CALLS, too, since a query may name any of those.
GRPC_CALLS = Buckets(sorted({*_A66, *CALLS.shown[:-1]}), _FINE)
#: Durations of steps inside a node, in seconds: most are shorter than the first bound of CALLS.
STEPS = Buckets(
    (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10), _FINE
)
#: Sizes of messages, in bytes.
SIZES = Buckets([64 << 2 * step for step in range(10)])
_ALL_BUCKETS = (CALLS, STEPS, SIZES, GRPC_CALLS)

#: A histogram as plain data: which of these buckets it has, its sum, its largest number, and the counts that are not 0.
HistogramData = tuple[int, float, float, Mapping[int, int]]


class Histogram:
    """Counts non-negative numbers, such as durations in seconds, in buckets. Use it from one thread only.

    `record` only appends a number to a buffer. Once the buffer holds 500 numbers, they are all added to their buckets
    together. That is four times as fast as finding the bucket of each number separately.
    """

    __slots__ = ("_buckets", "_counts", "_largest", "_total", "new")

    def __init__(self, buckets: Buckets = STEPS) -> None:
        self._buckets = buckets
        self._counts = [0] * len(buckets.bounds)
        self._total = 0.0
        self._largest = 0.0
        #: Numbers that are not in a bucket yet. To save a call, append to it, and `sort_in` when it has BATCH numbers.
        #: Appending is the only use that is safe in another thread.
        self.new: list[float] = []

    def record(self, value: float) -> None:
        """Add a number to the histogram."""
        new = self.new
        new.append(value)
        if len(new) >= BATCH:
            self.sort_in()

    def sort_in(self) -> None:
        """Add the numbers that `record` has buffered to their buckets, and empty the buffer."""
        counts, bounds = self._counts, self._buckets.bounds
        new = sorted(self.new)
        del self.new[: len(new)]  # keeps what another thread has appended meanwhile
        begin = 0
        while begin < len(new):
            bucket = bisect_left(bounds, new[begin])
            end = bisect_right(new, bounds[bucket], begin)
            counts[bucket] += end - begin
            begin = end
        self._total += sum(new)
        if new:
            self._largest = max(self._largest, new[-1])

    def dump(self) -> HistogramData:
        """Return the histogram as plain data, from which `load` rebuilds it in another process of the node."""
        counts = {bucket: count for bucket, count in enumerate(self.counts) if count}
        return _ALL_BUCKETS.index(self._buckets), self._total, self._largest, counts

    @classmethod
    def load(cls, data: HistogramData) -> Histogram:
        """Return the histogram that `dump` has described."""
        histogram = cls(_ALL_BUCKETS[data[0]])
        _, histogram._total, histogram._largest, counts = data
        for bucket, count in counts.items():
            histogram._counts[bucket] = count
        return histogram

    def __add__(self, other: Histogram) -> Histogram:
        """Return a histogram with the numbers of both, which must have the same buckets."""
        both = Histogram(self._buckets)
        both._counts = list(map(add, self.counts, other.counts))
        both._total, both._largest = self._total + other._total, max(self._largest, other._largest)
        return both

    def cumulative(self) -> Iterator[tuple[float, int]]:
        """Yield (upper bound, count of the numbers up to that bound) for each bucket that is exported.

        Only the bounds in `Buckets.shown` are exported to monitoring systems.
        """
        seen = list(accumulate(self.counts))
        for bound in self._buckets.shown:
            yield bound, seen[bisect_left(self.bounds, bound)]

    @property
    def bounds(self) -> tuple[float, ...]:
        """The upper bound of each bucket."""
        return self._buckets.bounds

    @property
    def counts(self) -> tuple[int, ...]:
        """How many numbers each bucket holds now."""
        self.sort_in()
        return tuple(self._counts)

    @property
    def count(self) -> int:
        """How many numbers were recorded."""
        return sum(self.counts)

    @property
    def total(self) -> float:
        """The sum of all numbers."""
        return self._total if self.counts else 0.0

    @property
    def largest(self) -> float:
        """The largest number that was recorded, or 0 if the histogram is empty."""
        return self._largest if self.counts else 0.0

    def percentile(self, percent: float) -> float:
        """Return the given percentile (0 to 100) as the upper bound of its bucket, or 0 if the histogram is empty."""
        if not 0 <= percent <= 100:
            raise ValueError(f"percent={percent}: must be from 0 to 100")
        rank = max(1, math.ceil(self.count * percent / 100))
        for bound, seen in zip(self.bounds, accumulate(self.counts), strict=True):
            if seen >= rank:
                return min(self.largest, bound)
        return 0.0

    @property
    def mean(self) -> float:
        """The average, or 0 if empty."""
        return self.total / (self.count or 1)


@dataclass(frozen=True, slots=True)
class Sample:
    """One value of a metric, in Prometheus' model.

    Attributes:
        name: the metric's name, with its unit. The name of a counter ends in `_total`.
        value: the number of a counter or gauge, or a histogram.
        labels: a few labels, each with few possible values, and so never the key of an actor.
    """

    name: str
    value: float | Histogram
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def series(self) -> str:
        """The name with its labels: `name{label="value"}`."""
        labels = ",".join(f"{name}={json.dumps(value)}" for name, value in sorted(self.labels.items()))
        return f"{self.name}{{{labels}}}" if labels else self.name

    def numbers(self) -> Iterator[Sample]:
        """Yield this sample as samples whose values are plain numbers.

        A counter or gauge is yielded unchanged. A histogram becomes a Prometheus summary: its quantiles 0.5, 0.9, 0.99
        and 1 (the largest value), its sum, and its count.
        """
        if not isinstance(self.value, Histogram):
            yield self
            return
        for quantile in (0.5, 0.9, 0.99, 1):
            value = self.value.percentile(quantile * 100)
            yield Sample(self.name, value, {**self.labels, "quantile": str(quantile)})
        yield Sample(f"{self.name}_sum", self.value.total, self.labels)
        yield Sample(f"{self.name}_count", self.value.count, self.labels)


def merge(samples: Iterable[Sample]) -> Iterator[Sample]:
    """Combine samples with the same name and labels into one: their sum, or for some gauges their maximum."""
    found: dict[object, Sample] = {}
    for sample in samples:
        series = sample.name, frozenset(sample.labels.items())
        if (known := found.get(series)) is None:
            found[series] = sample
        else:
            combine: Any = max if sample.name.endswith(_LARGEST) and not isinstance(sample.value, Histogram) else add
            found[series] = Sample(sample.name, combine(known.value, sample.value), sample.labels)
    yield from found.values()


class MethodStats:
    """The durations, errors and message sizes of the calls of one method.

    Attributes:
        latency: the durations of the calls that succeeded.
        failures: the durations of the failed calls, by kind of error.
        requests: the sizes of the requests in bytes, where they are known.
        replies: the sizes of the replies in bytes, where they are known.
    """

    __slots__ = ("_buckets", "failures", "latency", "replies", "requests")

    def __init__(self, *, _buckets: Buckets = CALLS) -> None:
        self._buckets = _buckets
        self.latency = Histogram(_buckets)
        self.failures: dict[str, Histogram] = {}
        self.requests = Histogram(SIZES)
        self.replies = Histogram(SIZES)

    def failed(self, kind: str, seconds: float) -> None:
        """Count a failed call and its duration.

        Args:
            kind: names the error, such as `UNAVAILABLE` or `ORB-1307`. The class of an exception that has caused it may
                follow after a blank, and becomes the label `exception_type`.
        """
        durations = self.failures.get(kind)
        if durations is None:
            if len(self.failures) >= _KINDS:
                kind = _OTHER_KIND
            durations = self.failures.setdefault(kind, Histogram(self._buckets))
        durations.record(seconds)
        if len(self.requests.new) >= BATCH:
            self.sort_in()

    def sort_in(self) -> None:
        """Add the buffered durations and message sizes to the buckets of their histograms."""
        self.latency.sort_in()
        self.requests.sort_in()
        self.replies.sort_in()

    @property
    def calls(self) -> int:
        """The number of calls to this method, including the calls that failed."""
        return self.latency.count + self.errors

    @property
    def errors(self) -> int:
        """The number of calls that failed."""
        return sum(durations.count for durations in self.failures.values())


class CallStats:
    """Keeps the statistics of calls for each method.

    Args:
        max_methods: the most methods that are counted separately. Further methods are counted together, as
            OTHER_METHOD.
    """

    def __init__(self, *, max_methods: int = 1000, _buckets: Buckets = CALLS) -> None:
        self._buckets = _buckets
        self._max_methods = max_methods
        self._methods: dict[str, MethodStats] = {}

    def method(self, name: str) -> MethodStats:
        """Return the counts of a method. Keep the result to save a lookup on each call."""
        stats = self._methods.get(name)
        if stats is None:
            if len(self._methods) >= self._max_methods:
                name = OTHER_METHOD
            stats = self._methods.setdefault(name, MethodStats(_buckets=self._buckets))
        return stats

    @property
    def methods(self) -> Mapping[str, MethodStats]:
        """The statistics of each method that was called, by name. The mapping is a read-only view, not a copy."""
        return MappingProxyType(self._methods)

    def samples(
        self, prefix: str, method: str, status: str = "", labels: Mapping[str, str] = _NO_LABELS
    ) -> Iterator[Sample]:
        """Yield the metrics of each method. Failed calls have the label `error_type`.

        Args:
            prefix: the start of each sample's name.
            method: the name of the label that holds the method.
            status: the name of the label that holds `OK` or the kind of error; empty for no such label.
            labels: added to all samples.
        """
        for name, stats in sorted(self._methods.items()):
            own = {**labels, method: name.removeprefix("/")}
            duration = f"{prefix}_call_duration_seconds"
            if stats.latency.count:
                yield Sample(duration, stats.latency, {**own, status: "OK"} if status else own)
            for failure, durations in sorted(stats.failures.items()):
                kind, _, exception = failure.partition(" ")
                failed = {**own, **({status: kind} if status else {}), "error_type": kind}
                yield Sample(duration, durations, {**failed, "exception_type": exception} if exception else failed)
            for what, sizes in (("request", stats.requests), ("response", stats.replies)):
                if sizes.count:
                    yield Sample(f"{prefix}_{what}_size_bytes", sizes, own)

    @property
    def calls(self) -> int:
        """The number of calls to all methods."""
        return sum(stats.calls for stats in self._methods.values())

    @property
    def errors(self) -> int:
        """The number of failed calls to all methods."""
        return sum(stats.errors for stats in self._methods.values())
