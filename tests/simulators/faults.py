"""Draws the faults of a seed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from random import Random

from orbit_lite.testing.simulation.kernel.driver import Action


def draw_weighted(
    random: Random, weights: Mapping[str, float], intervals: Sequence[float], begin: float, end: float
) -> Iterator[Action]:
    """Yield random faults from `begin` to `end`, of a random subset of the kinds in `weights`.

    The mean time between two faults is drawn from `intervals`.
    """
    kinds = [kind for kind in weights if random.random() < 0.6] or [*weights][:1]
    interval, time = random.choice(intervals), begin
    while (time := time + random.expovariate(1 / interval)) < end:
        kind = random.choices(kinds, [weights[kind] for kind in kinds])[0]
        yield Action(time, kind, (random.random(), random.random(), random.random()))
