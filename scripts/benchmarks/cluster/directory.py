"""The directory on etcd with 1,000 simulated nodes. The figures are counts and virtual time, so one run is enough."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.run import OURS, Run, Step


def directory(run: Run) -> Iterator[Step]:
    yield "directory: simulated nodes", partial(measure, run, 10 if run.quick else 1_000)


def measure(run: Run, nodes: int) -> None:
    from orbit_lite.testing.simulation.directory import run_fleet  # noqa: PLC0415  (only this scenario needs it)

    run.results.note("directory", OURS, f"{nodes:,} simulated nodes")
    for phase in run_fleet(nodes):
        counts = {name: getattr(phase, name) for name in ("leases", "etcd_writes", "watched", "reports")}
        run.results.add("directory", phase.name, OURS, {**counts, "mib": phase.memory_bytes / 2**20})
