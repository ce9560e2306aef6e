"""The parts of a node, in one fixed order from startup to shutdown.

A node starts its parts from the first to the last, and drains and closes them from the last to the first. So each part
can rely on all parts before it, and the node refuses new work before it stops any part that does the work.
"""

from __future__ import annotations

import inspect
import logging
import time
from collections.abc import Awaitable, Callable, Container, Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Any

from orbit_lite.errors import OrbitError
from orbit_lite.node.part import Part
from orbit_lite.telemetry import Sample

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class StepResult:
    """How one part of a node has drained.

    Attributes:
        part: the part's name.
        seconds: how long its drain took.
        completed: whether its drain ended without an error.
        problem: the text of that error.
    """

    part: str
    seconds: float
    completed: bool
    problem: str = ""


@dataclass(frozen=True, slots=True)
class DrainReport:
    """The result of a node's drain.

    Attributes:
        finished_calls: the number of calls that finished during the drain.
        cancelled_calls: the number of calls that were cancelled at its end.
        steps: how each part has drained.
    """

    finished_calls: int = 0
    cancelled_calls: int = 0
    steps: tuple[StepResult, ...] = ()

    @property
    def completed(self) -> bool:
        """Whether every part has drained without an error, and no call was cancelled."""
        return not self.cancelled_calls and all(step.completed for step in self.steps)


class Parts:
    """An ordered list of a node's components, with methods that start, drain and close them all."""

    def __init__(self, *parts: Part) -> None:
        self._parts = parts

    @property
    def services(self) -> list[Any]:
        """The gRPC services of all the node's components."""
        return [service for part in self._parts for service in part.services]

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics of all parts. Skip a part that cannot read them, say because its disk has failed."""
        for part in self._parts:
            if part.samples is not None:
                with suppress(OrbitError):
                    yield from part.samples()

    async def start(self) -> None:
        """Start the node's components, in order. If one fails, raise its error; the caller must then call `close`."""
        for part in self._parts:
            if part.start is not None:
                await _do(part.start)

    async def drain(self, limit: float, *, without: Container[str] = ()) -> DrainReport:
        """Drain each part, within `limit` seconds in total. If a part fails, report it and continue with the next.

        Args:
            without: the names of parts that are not drained.
        """
        deadline = time.monotonic() + limit
        finished = cancelled = 0
        steps = []
        for part in reversed(self._parts):
            if part.drain is None or part.name in without:
                continue
            began, problem = time.monotonic(), ""
            try:
                drained = await part.drain(max(0.0, deadline - began) * part.share)
            except OrbitError as error:
                problem = str(error)
                _log.warning("drain: %s failed: %s", part.name, error)
            else:
                if drained is not None:
                    finished, cancelled = finished + drained.finished, cancelled + drained.cancelled
            steps.append(StepResult(part.name, time.monotonic() - began, not problem, problem))
        return DrainReport(finished, cancelled, tuple(steps))

    async def close(self) -> None:
        """Close each part, even if others fail. Then raise the error of the last one that failed."""
        async with AsyncExitStack() as steps:
            for part in self._parts:
                if part.close is not None:
                    steps.push_async_callback(_do, part.close)


async def _do(work: Callable[[], Awaitable[object] | None]) -> None:
    result = work()
    if inspect.isawaitable(result):
        await result
