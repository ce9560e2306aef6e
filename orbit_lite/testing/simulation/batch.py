"""Runs many seeds on all processors, and sums up the results."""

from __future__ import annotations

import gc
import multiprocessing
import signal
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import Any, TypeAlias

from orbit_lite.raft import StateMachine
from orbit_lite.testing.simulation.adversary import ATTACKS
from orbit_lite.testing.simulation.kernel.driver import Plan, Report
from orbit_lite.testing.simulation.machine import KeyValueMachine, Workload
from orbit_lite.testing.simulation.run import Simulation
from orbit_lite.testing.simulation.shrink import shrink
from orbit_lite.testing.simulation.simulation_config import KINDS, SimulationConfig

Run: TypeAlias = Callable[..., Report]

#: Effects of faults besides the faults themselves. A batch in which one never occurred has not tested it.
EFFECTS = (
    *ATTACKS,
    *(f"crash {point}" for point in ("before a write", "during a write", "after a write", "between sends")),
    "crash before applying",
    "crash after applying",
    "write lost",
    "write kept",
    "write torn",
    "slow write",
    "message cut off",
    "message held back",
    "message queued",
    "message lost",
    "message late",
    "message doubled",
    "response lost",
    "stale message",
    "message of a wiped node refused",
    "stranger refused",
    "snapshot taken",
    "snapshot installed",
    "snapshot installation interrupted",
    "snapshot damaged on the way",
    "snapshot replaced while it was sent",
    "read at a follower",
    "operation given up",
    "change of membership refused",
    "vote under steady load",
    "hand-over in a drain",
    "hand-over refused",
    "hand-over to a draining voter",
    "election",
    "restart",
)


def run_seed(
    seed: int,
    nodes: int | None = None,
    *,
    state_machine: Callable[[], StateMachine] = KeyValueMachine,
    workload: Callable[[], Workload[Any]] | None = None,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate a Raft cluster under the random faults of one seed, and return the report.

    Args:
        nodes: the number of nodes at the start. None takes 3 for even seeds and 5 for odd seeds.
    """
    nodes = nodes or (5 if seed % 2 else 3)
    return Simulation(
        seed,
        nodes,
        state_machine=state_machine,
        workload=workload() if workload is not None else None,
        config=config,
        plan=plan,
        traced=traced,
    ).run()


def explain(report: Report, *, attempts: int = 300, run: Run = run_seed, **options: Any) -> Report:
    """Shrink a failed run, and return the report of the shortest run found that breaks the same rule, with its trace.

    Args:
        attempts: the most runs to try.
        run: runs one seed with the `options`, as for `run_seeds`.
    """
    run = partial(run, report.seed, report.nodes, **options)
    shortest = shrink(report, lambda plan: run(plan=plan), attempts=attempts)
    return run(plan=shortest.plan, traced=True)


@dataclass(slots=True)
class Summary:
    """The totals over a batch of simulation runs.

    Attributes:
        expected: the faults and effects that should occur.
        coverage: how often each fault and effect occurred.
    """

    expected: Sequence[str] = (*KINDS, *EFFECTS)

    _: KW_ONLY
    seeds: int = 0
    steps: int = 0
    time: float = 0.0
    calls: int = 0
    coverage: Counter[str] = field(default_factory=Counter)

    def add(self, report: Report) -> None:
        self.seeds += 1
        self.steps += report.steps
        self.time += report.time
        self.calls += report.calls
        self.coverage.update(report.coverage)

    @property
    def never(self) -> list[str]:
        """Faults and effects that occurred in no run."""
        return [name for name in self.expected if not self.coverage[name]]


def run_seeds(
    seeds: Iterable[int], *, jobs: int = 1, run: Run = run_seed, **options: Any
) -> Generator[Report, None, None]:
    """Run many seeds, and yield their reports in the order of the seeds.

    Args:
        jobs: the number of processes. Closing the generator ends them. With more than one process, the state machine
            and the workload must be importable, as for `multiprocessing`.
        run: runs one seed with the `options`, such as `run_seed`.
    """
    run = partial(_run_briefly, run, **options)
    if jobs == 1:
        yield from map(run, seeds)
        return
    # A ctrl-C reaches all processes of a terminal. Only this one reports it, and it ends the others.
    quiet = partial(signal.signal, signal.SIGINT, signal.SIG_IGN)
    with multiprocessing.get_context("spawn").Pool(jobs, initializer=quiet) as pool:
        yield from pool.imap(run, seeds, chunksize=4)


def _run_briefly(run: Run, seed: int, **options: Any) -> Report:
    was_enabled = gc.isenabled()
    gc.disable()  # nearly all objects of a run live until its end
    try:
        report = run(seed, **options)
    finally:
        if was_enabled:
            gc.enable()
    return replace(report, actions=()) if report.ok else report
