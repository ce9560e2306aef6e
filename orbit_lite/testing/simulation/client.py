"""Simulated clients. Each tries one operation at a time at one node after the other, and records the result.

A write keeps its session's sequence number over all attempts, so it takes effect once. A write that was given up may
have taken effect, or still do so: the history has it without an end. A read without an answer is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Any

from orbit_lite.model import NodeId
from orbit_lite.testing.simulation.kernel.world import World
from orbit_lite.testing.simulation.linearizability import Call
from orbit_lite.testing.simulation.machine import Workload

if TYPE_CHECKING:
    from orbit_lite.testing.simulation.node import SimulatedNode


CLIENT = 4  # kind of step

ATTEMPT_TIMEOUT = 1.0  # seconds until another node is tried
PATIENCE = 12.0  # seconds until an operation is given up
REST = 0.25  # most seconds between operations
LATENCY = 0.004  # most seconds from client to node
BACK_OFF = 0.15  # most seconds until a refused attempt is repeated


class Attempt:
    """One attempt of a client's operation at one node.

    Attributes:
        floor: the highest log index that was acknowledged to any client before the operation began.
    """

    __slots__ = ("client", "command", "floor", "number", "operation", "seq")

    def __init__(self, client: SimulatedClient, number: int) -> None:
        self.client = client
        self.number = number  # the number of the client's operation
        self.operation = client.operation
        self.command = client.command
        self.seq = client.seq
        self.floor = client.floor


@dataclass(eq=False, repr=False)
class SimulatedClient:
    """A client of a simulated Raft cluster, which runs one operation at a time and records the results.

    Attributes:
        acknowledged: a function that returns the highest log index of any write acknowledged to any client so far.
        calls: this client's operations with their times and results, for the linearizability check.
    """

    name: str
    world: World
    workload: Workload[Any]
    nodes: Sequence[SimulatedNode]
    everyone: Mapping[NodeId, SimulatedNode]
    _: KW_ONLY
    acknowledged: Callable[[], int]

    def __post_init__(self) -> None:
        self.calls: list[Call[Any]] = []
        self.operation: Any = None
        self.command: bytes | None = None
        self.seq = 0
        self.floor = 0
        #: The client begins nothing new before this time.
        self.quiet_until = 0.0
        self._random = self.world.stream(f"client {self.name}")
        self._number = 0
        self._start = 0.0
        self._is_waiting = False
        self._attempts = 0
        self._may_have_run = False
        self._target = self.nodes[0]

    def begin(self) -> None:
        """Draw this client's next operation, and send it to a node. Before the time `quiet_until`, postpone that."""
        if self.world.now < self.quiet_until:
            self.world.after(self.quiet_until - self.world.now, self.begin)
            return
        self._number += 1
        self.operation, self.command = self._draw()
        if self.command is not None:
            self.seq += 1
        self.floor = self.acknowledged()
        self._start = self.world.now
        self._is_waiting = True
        self._may_have_run = False
        if self.command is None and self._random.random() < 0.4:
            self._choose(None)  # followers read, too
        self._try()

    def _draw(self) -> tuple[Any, bytes | None]:
        """Draw a random operation from the workload. Return it with the Raft command to propose, or None for a read."""
        operation = self.workload.draw(self.name, self._number, self._random)
        return operation, self.workload.command(operation)

    def _choose(self, leader: NodeId | None) -> None:
        """Choose the node for the next attempt: `leader` if a node has named one, or else any of `nodes`."""
        if leader is not None and leader in self.everyone:
            self._target = self.everyone[leader]
            return
        self._target = self.nodes[int(self._random.random() * len(self.nodes))]

    def _try(self) -> None:
        self._attempts += 1
        attempt = Attempt(self, self._number)
        self.world.after(self._random.random() * LATENCY, self._target.serve, attempt)
        self.world.after(ATTEMPT_TIMEOUT, self._time_out, self._number, self._attempts)

    def _time_out(self, number: int, attempts: int) -> None:
        if self._is_waiting and (number, attempts) == (self._number, self._attempts):
            self._may_have_run = True
            self._choose(None)
            self._again()

    def _again(self) -> None:
        if self.world.now - self._start < PATIENCE:
            self._try()
            return
        self.world.step(CLIENT, self._number)
        self.world.coverage["operation given up"] += 1
        if self._may_have_run and self.command is not None:
            self.calls.append(Call(self.name, self.operation, self._start))
        self._rest()

    def _rest(self) -> None:
        self._is_waiting = False
        self.world.after(0.001 + self._random.random() * REST, self.begin)

    # ---------------------------------------------------------------- what nodes say; called after the way back

    def refused(self, attempt: Attempt, leader: NodeId | None, may_have_run: bool) -> None:
        """Schedule a retry of the current operation, because a node has refused or failed `attempt`.

        Do nothing if the attempt belongs to an operation that has already ended.

        Args:
            leader: the leader that the node has named, if any.
            may_have_run: whether the operation may take effect despite the failure.
        """
        if self._is_waiting and attempt.number == self._number:
            self._may_have_run |= may_have_run
            self._choose(None if leader == self._target.node_id else leader)
            self._attempts += 1  # invalidates the running timeout
            self.world.after(0.001 + self._random.random() * BACK_OFF, self._retry, self._number, self._attempts)

    def _retry(self, number: int, attempts: int) -> None:
        if self._is_waiting and (number, attempts) == (self._number, self._attempts):
            self._again()

    def done(self, attempt: Attempt, result: bytes) -> bool:
        """Record the result that a node has returned for `attempt`, end the current operation, and return True.

        If the attempt belongs to an operation that has already ended, ignore the result and return False.
        """
        if not self._is_waiting or attempt.number != self._number:
            return False
        self.world.step(CLIENT, self._number)
        self.calls.append(Call(self.name, self.operation, self._start, self.world.now, result))
        self._rest()
        return True

    def finish(self) -> None:
        """At the end of the run, add an unanswered write to the history as a call without an end."""
        if self._is_waiting and self.command is not None:
            self.calls.append(Call(self.name, self.operation, self._start))
        self._is_waiting = False
