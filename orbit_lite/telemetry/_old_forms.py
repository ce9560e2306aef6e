"""Keeps the deprecated ways of using `orbit_lite.telemetry` working."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn
from orbit_lite.telemetry import Histogram, MethodStats, TextFormatter


def method_stats(
    new: Callable[..., None], self: MethodStats, calls: int = 0, errors: int = 0, latency: Histogram | None = None
) -> None:
    """Initialize a `MethodStats` in its deprecated form, in which `calls` and `errors` are writable counters.

    The current form derives both from its histograms.
    """
    warn("MethodStats(calls, errors, latency)", "make it without arguments, and record in .latency and by .failed")
    new(self)
    self.latency = latency or self.latency
    counts = {"calls": calls, "errors": errors}

    def variable(name: str) -> property:
        return property(lambda _: counts[name], lambda _, value: counts.update({name: value}))

    self.__class__ = type("MethodStats", (MethodStats,), {"__slots__": (), **{name: variable(name) for name in counts}})


def duration(seconds: float | None) -> float:
    """Warn that `Histogram.record(seconds=...)` is deprecated, and return the number to record: at least 0."""
    if seconds is None:
        raise TypeError("record() needs a number")
    warn("Histogram.record(seconds=)", "pass the number by position")
    return max(0.0, seconds)


def text_formatter(  # noqa: PLR0917  (those of logging.Formatter)
    new: Callable[..., None],
    self: TextFormatter,
    fmt: str | None = None,
    datefmt: str | None = None,
    style: str = "%",
    validate: bool = True,
    *,
    defaults: object = None,
    **others: Any,
) -> None:
    if fmt or datefmt or defaults:  # `logging.config` passes None
        warn("TextFormatter with a format", "leave it out, since the lines have a fixed form")
    new(self, **others)
