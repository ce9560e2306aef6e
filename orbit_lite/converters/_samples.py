"""Convert the values of metrics (orbit.lite.Sample)."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.telemetry.metrics import Sample
from orbit_proto.orbit import lite

__all__ = ["sample_from_proto", "samples_to_proto"]


def samples_to_proto(samples: Iterable[Sample]) -> list[lite.Sample]:
    return [
        lite.Sample(number.name, dict(number.labels), float(number.value))  # type: ignore[arg-type]  # plain numbers
        for sample in samples
        for number in sample.numbers()
    ]


def sample_from_proto(proto: lite.Sample) -> Sample:
    return Sample(proto.name, proto.value, proto.labels)
