"""Drives one run of any simulator, from a seed to a report: start the nodes, inject faults, check recovery."""

from __future__ import annotations

import math
import traceback
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from orbit_lite.testing.simulation.kernel.world import Violation, World


@dataclass(frozen=True, slots=True)
class Action:
    """A fault or other event that a simulation applies to its cluster.

    Attributes:
        time: when the action happens, in virtual seconds.
        draws: random numbers that decide the details, such as the node and the duration.
    """

    time: float
    kind: str
    draws: tuple[float, float, float]

    def __str__(self) -> str:
        return f"{self.time:9.4f}  {self.kind} {' '.join(f'{draw:.3f}' for draw in self.draws)}"


def duration(draw: float, longest: float = 6.0) -> float:
    """Map a random number in [0, 1) to a duration between 50 ms and `longest` seconds, on a logarithmic scale."""
    return 0.05 * math.pow(longest / 0.05, draw)


@dataclass(frozen=True, slots=True)
class Plan:
    """Selects which parts of a simulation run take place.

    To shrink a failed run, the simulator repeats its seed with plans that leave out more and more.

    Attributes:
        steps: the number of simulation steps after which the faults end.
        clients: how many clients take part.
        actions: the faults and other actions to apply. None applies all actions that the seed draws.
        calm: if true, the network begins without losing messages, and no `Adversary` aims faults at the leader.
    """

    steps: int
    clients: int
    actions: tuple[Action, ...] | None = None
    calm: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a simulation run.

    Attributes:
        time: the run's length in virtual seconds.
        digest: a hash of all steps, which is equal in equal runs.
        rule: the name of the broken rule, or "".
        problem: how the rule was broken, or "".
        actions: the actions that were applied to the cluster.
        coverage: how often each fault and effect occurred.
    """

    seed: int
    nodes: int
    steps: int
    time: float
    digest: int
    plan: Plan
    rule: str = ""
    problem: str = ""
    actions: tuple[Action, ...] = ()
    coverage: dict[str, int] = field(default_factory=dict)
    calls: int = 0
    trace: tuple[str, ...] = ()

    @property
    def ok(self) -> bool:
        return not self.rule


class Driver(ABC):
    """The base class of simulators: it starts the nodes, applies the faults, and checks recovery. Call `run` once.

    Attributes:
        founders: the number of nodes at the start.
        is_healing: whether the faults have ended.
    """

    #: Virtual seconds after which the faults end, unless the plan's steps are over before.
    _end = math.inf

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        self.world = World(seed, traced=traced)
        self.founders = nodes
        self.plan = plan
        self.is_healing = False
        self._done: list[Action] = []

    @abstractmethod
    def _begin(self) -> None:
        """Start the nodes and their callers."""

    @abstractmethod
    def _draw_actions(self) -> Iterable[Action]:
        """Return the faults and other actions that the seed draws, ordered by time."""

    @abstractmethod
    def _act(self, action: Action) -> None:
        """Carry out an action whose time has come."""

    @abstractmethod
    def _recover(self) -> None:
        """End all faults, wait until the cluster works, and make the last checks. Raises Violation."""

    @abstractmethod
    def _count_calls(self) -> int:
        """Return the number of calls that the clients have made."""

    def run(self) -> Report:
        """Run the simulation until it ends or a rule that it checks is broken, and return the report."""
        world, rule, problem = self.world, "", ""
        try:
            self._play()
        except Violation as violation:
            rule, problem = violation.rule, violation.message
        except Exception as error:  # noqa: BLE001  (code that fails is a finding, and the report needs its seed)
            frame = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{frame.filename.rpartition('/')[2]}:{frame.lineno}"
            rule, problem = "no crash", f"{type(error).__name__}: {error} ({place})"
        self.is_healing = True  # nothing strikes while the processes are freed
        return Report(
            seed=world.seed,
            nodes=self.founders,
            steps=world.steps,
            time=world.now,
            digest=world.digest,
            plan=self.plan,
            rule=rule,
            problem=problem,
            actions=tuple(self._done),
            coverage=dict(sorted((+world.coverage).items())),
            calls=self._count_calls(),
            trace=tuple(world.trace or ()),
        )

    def _play(self) -> None:
        world, plan = self.world, self.plan
        self._begin()
        self._plan_next(iter(self._draw_actions() if plan.actions is None else in_order(plan.actions)))
        world.run_until(lambda: world.steps >= plan.steps or world.now >= self._end)
        self.is_healing = True
        world.note("fault", "all faults end")
        self._recover()
        if world.broken:
            raise world.broken[0]

    def _plan_next(self, actions: Iterator[Action]) -> None:
        if (action := next(actions, None)) is not None:
            self.world.at(max(action.time, self.world.now), self._take, action, actions)

    def _take(self, action: Action, later: Iterator[Action]) -> None:
        if not self.is_healing:
            self._done.append(action)
            self._act(action)
            self._plan_next(later)


def in_order(actions: Iterable[Action]) -> list[Action]:
    """Return actions in the order of time."""
    return sorted(actions, key=lambda action: action.time)
