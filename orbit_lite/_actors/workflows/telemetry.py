"""Metrics and spans of runs and their steps.

A run outlives processes, so its trace id and whether it is traced follow from the run itself. Each node then adds its
spans to the same trace.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from hashlib import sha256
from typing import Any

from orbit_lite._actors.runs.rows import RunRow
from orbit_lite._actors.runs.states import ENDED
from orbit_lite.model import AddressableReference
from orbit_lite.telemetry import tracing
from orbit_lite.telemetry.metrics import CallStats, Sample

_STEPS = "orbit_workflow_step_duration_seconds"


class _Timer:
    """Counts an attempt that begins now, with its duration and its error."""

    def __init__(self, attempts: CallStats, workflow: str) -> None:
        self._stats, self._began = attempts.method(workflow), time.perf_counter()

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is None:
            self._stats.latency.record(time.perf_counter() - self._began)
        else:
            self._stats.failed(getattr(error, "orb_code", type(error).__name__), time.perf_counter() - self._began)


@contextmanager
def _both(outer: AbstractContextManager[object], inner: AbstractContextManager[object]) -> Iterator[None]:
    with outer, inner:
        yield


class Telemetry:
    """ratio: the fraction of runs that are traced; None: tracing is off."""

    def __init__(self, ratio: float | None) -> None:
        self._ratio = ratio or 0.0
        self._changes = Counter[tuple[str, str]]()
        self._attempts = CallStats()  # by workflow: the names of steps may hold data

    def run_changed(self, reference: AddressableReference, run: RunRow) -> None:
        """Note that a run has started, paused or ended."""
        name = f"{reference.addressable_type}.{run.method}"
        self._changes[name, run.status] += 1
        if run.status != "running" and (trace := self._trace_of(run)) is not None:
            attributes = _attributes(reference, run) | {"orbit.run.status": run.status}
            times = {"context": trace, "start_time": run.created * 1_000_000}
            with tracing.span(f"workflow {name}", attributes, **times) as span:
                if run.status in ("failed", "paused"):
                    tracing.fail(span, run.status)

    def attempt(self, reference: AddressableReference, run: RunRow, name: str) -> AbstractContextManager[object]:
        """Return a context for one attempt of a step."""
        timer = _Timer(self._attempts, f"{reference.addressable_type}.{run.method}")
        if (trace := self._trace_of(run)) is None:
            return timer
        return _both(timer, tracing.span(f"step {name}", _attributes(reference, run), context=trace))

    def _trace_of(self, run: RunRow) -> tracing.Moment | None:
        if int(run.uid, 16) >= self._ratio * (1 << 64):
            return None
        return tracing.trace_from(sha256(run.uid.encode()).digest())

    def samples(self) -> Iterator[Sample]:
        """Yield what the runs of this event loop have done."""
        for (name, status), count in sorted(self._changes.items()):
            if status in ENDED:
                yield Sample("orbit_workflow_runs_ended_total", count, {"workflow": name, "status": status})
            elif status == "running":
                yield Sample("orbit_workflow_runs_started_total", count, {"workflow": name})
        for sample in self._attempts.samples("", "workflow"):
            yield Sample(_STEPS, sample.value, sample.labels)


def _attributes(reference: AddressableReference, run: RunRow) -> dict[str, Any]:
    return {
        "orbit.actor.type": reference.addressable_type,
        "orbit.actor.key": str(reference.key),
        "orbit.actor.method": run.method,
        "orbit.run.id": run.id,
    }
