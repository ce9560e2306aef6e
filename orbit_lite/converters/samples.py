"""Convert samples of metrics to messages (orbit.lite.Sample), and back."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.converters.presence import Fields, each
from orbit_lite.telemetry.metrics import Sample
from orbit_proto.orbit import lite


def samples_to_proto(samples: Iterable[Sample]) -> list[lite.Sample]:
    return [
        lite.Sample(number.name, dict(number.labels), float(number.value))  # type: ignore[arg-type]  # plain numbers
        for sample in samples
        for number in sample.numbers()
    ]


def samples_in(state: Fields) -> tuple[Sample, ...]:
    return each(state, "samples", lambda proto: Sample(proto.name, proto.value, proto.labels))
