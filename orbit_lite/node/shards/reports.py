"""What a shard tells shard 0 about itself, and how the metrics of all shards become those of one node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from operator import add
from typing import Any

from orbit_lite.telemetry.metrics import Histogram, HistogramData, Sample

__all__ = ["Report", "counters", "merge", "plain"]

#: A sample's name, labels and value.
PlainSample = tuple[str, Mapping[str, str], float | HistogramData]

#: Endings of the names of gauges whose sum has no meaning. The node reports the largest value.
_LARGEST = ("_seconds", "_ms", "_state", "_info")


@dataclass(frozen=True, slots=True)
class Report:
    """actors: the number of active ones, by type. in_flight: calls that run or wait."""

    actors: Mapping[str, int] = field(default_factory=dict)
    in_flight: int = 0
    plain_samples: Sequence[PlainSample] = ()

    def samples(self) -> Iterator[Sample]:
        """Yield what the shard has counted since its start."""
        for name, labels, value in self.plain_samples:
            yield Sample(name, Histogram.load(value) if isinstance(value, tuple) else value, labels)


def plain(samples: Iterable[Sample]) -> list[PlainSample]:
    """Return the samples in a form that can be sent."""
    return [
        (one.name, one.labels, one.value.dump() if isinstance(one.value, Histogram) else one.value) for one in samples
    ]


def counters(samples: Iterable[Sample]) -> list[Sample]:
    """Return the samples that must never go down, not even when their shard dies."""
    return [one for one in samples if one.name.endswith("_total") or isinstance(one.value, Histogram)]


def merge(samples: Iterable[Sample]) -> Iterator[Sample]:
    """Yield one sample for each series."""
    found: dict[object, Sample] = {}
    for sample in samples:
        series = sample.name, frozenset(sample.labels.items())
        if (known := found.get(series)) is None:
            found[series] = sample
        else:
            combine: Any = max if sample.name.endswith(_LARGEST) and not isinstance(sample.value, Histogram) else add
            found[series] = Sample(sample.name, combine(known.value, sample.value), sample.labels)
    yield from found.values()
