"""Part: something that starts and ends with a node. Any package may offer one; `node` lists and runs them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from orbit_lite.telemetry import Sample


class Drained(Protocol):
    """How many calls of a part finished during its drain, and how many were cancelled."""

    @property
    def finished(self) -> int: ...
    @property
    def cancelled(self) -> int: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One component of a node, with the functions that start and stop it. A function that is None is skipped.

    Attributes:
        name: the part's name in logs and reports.
        services: the part's gRPC services.
        start: starts the part. It raises OrbitError if the node cannot run.
        drain: stops accepting work, and finishes the running work within the seconds that it is called with.
        share: the largest share of the remaining time that `drain` gets.
        close: stops everything at once, even if the part has never started.
        samples: returns the part's metrics.
    """

    name: str = field(kw_only=False)
    services: Sequence[Any] = ()
    start: Callable[[], Awaitable[None] | None] | None = None
    drain: Callable[[float], Awaitable[Drained | None]] | None = None
    share: float = 1.0
    close: Callable[[], Awaitable[object] | None] | None = None
    samples: Callable[[], Iterable[Sample]] | None = None
