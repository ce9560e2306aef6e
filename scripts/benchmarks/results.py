"""Figures of one run and the statistics over its repeats. Pure: no clock, no process, no output."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

#: A figure is noisy if its (max - min) / median is larger.
NOISY = 0.30
#: A figure is disturbed if other processes use more cores in most repeats; the progress line needs some.
FOREIGN = 0.15


@dataclass(frozen=True, slots=True)
class Spread:
    """A figure over all repeats."""

    median: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread:
        """Return the spread of these values. Raises ValueError if there are none."""
        if not values:
            raise ValueError("a spread needs at least one value")
        return cls(statistics.median(values), min(values), max(values))

    @property
    def relative(self) -> float:
        """The width as a part of the median; 0 if the median is 0."""
        return (self.high - self.low) / abs(self.median) if self.median else 0.0

    @property
    def is_noisy(self) -> bool:
        return self.relative > NOISY

    @property
    def says_nothing(self) -> bool:
        """Whether a rate or a ratio has varied by more than a factor of two."""
        return self.high > 2 * self.low > 0


def percentile(ordered: Sequence[float], part: float) -> float:
    """Return the nearest-rank percentile of ascending values; NaN if there are none. part: a fraction, 0 to 1."""
    if not ordered:
        return math.nan
    return ordered[min(len(ordered) - 1, max(0, math.ceil(part * len(ordered)) - 1))]


@dataclass(frozen=True, slots=True)
class Key:
    """The name of a figure, for example `unary`, `tiny, 16 in flight`, `grpc.aio`."""

    scenario: str
    case: str
    contender: str


@dataclass(slots=True)
class Results:
    """Every figure of every repeat, in the order of measurement. Units are in the names of the metrics."""

    values: dict[Key, dict[str, list[float]]] = field(default_factory=dict)
    notes: dict[tuple[str, str], str] = field(default_factory=dict)
    """For a scenario and a contender: its settings that are not the defaults, or why it did not run."""

    def add(self, scenario: str, case: str, contender: str, metrics: dict[str, float]) -> None:
        """Add the figures of one repeat."""
        known = self.values.setdefault(Key(scenario, case, contender), {})
        for name, value in metrics.items():
            known.setdefault(name, []).append(value)

    def note(self, scenario: str, contender: str, text: str) -> None:
        self.notes[scenario, contender] = text

    def get(self, scenario: str, case: str, contender: str, metric: str) -> list[float]:
        """Return the values of all repeats; empty if it was not measured."""
        return self.values.get(Key(scenario, case, contender), {}).get(metric, [])

    def spread(self, scenario: str, case: str, contender: str, metric: str) -> Spread | None:
        values = self.get(scenario, case, contender, metric)
        return Spread.of(values) if values else None

    def ratio(self, scenario: str, case: str, metric: str, ours: str, theirs: str) -> Spread | None:
        """Return ours divided by theirs, repeat by repeat, since both were measured one after the other."""
        return ratio_of(self.get(scenario, case, ours, metric), self.get(scenario, case, theirs, metric))

    def is_disturbed(self, scenario: str, case: str) -> bool:
        """Return whether other processes were busy during most repeats of one of the case's contenders."""
        shares = (self.spread(scenario, case, contender, "others") for contender in self.contenders(scenario))
        return any(share is not None and share.median > FOREIGN for share in shares)

    def scenarios(self) -> list[str]:
        """All that were run, also those of which there is only a note that says why nothing was measured."""
        return list(dict.fromkeys([*(key.scenario for key in self.values), *(scenario for scenario, _ in self.notes)]))

    def cases(self, scenario: str) -> list[str]:
        return list(dict.fromkeys(key.case for key in self.values if key.scenario == scenario))

    def contenders(self, scenario: str) -> list[str]:
        return list(dict.fromkeys(key.contender for key in self.values if key.scenario == scenario))

    def noisy(self, metric: str) -> Iterator[tuple[Key, Spread]]:
        """Yield the figures of a metric whose repeats differ too much."""
        for key, metrics in self.values.items():
            if values := metrics.get(metric):
                spread = Spread.of(values)
                if spread.is_noisy:
                    yield key, spread

    def as_json(self) -> list[dict[str, Any]]:
        return [
            {"scenario": key.scenario, "case": key.case, "contender": key.contender, "metrics": metrics}
            for key, metrics in self.values.items()
        ]


def ratio_of(ours: Sequence[float], theirs: Sequence[float]) -> Spread | None:
    """Return the spread of the paired ratios; None if a side was not measured. Pairs need a positive divisor."""
    ratios = [our / their for our, their in zip(ours, theirs, strict=False) if their > 0]
    return Spread.of(ratios) if ratios else None
