"""A stand-in for Raft in actor simulations: a replicated log with the faults that a proposer can observe.

Raft itself has a separate simulator. Here, leaders change, and uncommitted entries may be lost with them. An entry may
get lost, come twice, or come long after its author has given it up. The author often never learns whether an entry was
committed. Replicas apply the same entries in the same order, each when it hears of them.
"""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Awaitable, Callable, Mapping, Sequence
from math import inf
from typing import Any, Protocol, TypeVar

from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.node.testing.simulation.network import Network
from orbit_lite.raft import NotLeader, ProposalLost
from orbit_lite.testing.simulation.kernel.network import settle
from orbit_lite.testing.simulation.kernel.process import Process

_Result = TypeVar("_Result")

COMMITTED = 2  # kind of step

#: Seconds before a proposal or read that found no leader is tried again.
_PAUSE = 0.2
#: Seconds after which the members elect another leader, and in which the old one may not know it.
_ELECTION = 0.5, 2.0
#: Most seconds that an entry may arrive late.
_LATE = 12.0
#: Entries have a connection of their own, so calls do not wait behind them.
_CONNECTION = "log"


class Machine(Protocol):
    def apply(self, index: int, data: bytes) -> bytes: ...


class Proposal:
    """A log entry that a node proposes.

    Attributes:
        answer: the future for the entry's result, or None if nobody waits for it.
    """

    __slots__ = ("answer", "data", "machine", "replica")

    def __init__(self, replica: Replica, machine: str, data: bytes, answer: asyncio.Future[bytes] | None) -> None:
        self.replica = replica
        self.machine = machine
        self.data = data
        self.answer = answer

    def copy(self) -> Proposal:
        """Return a duplicate of this proposal without the future, so that nobody waits for the duplicate's result."""
        return Proposal(self.replica, self.machine, self.data, None)

    def fail(self, error: OrbitError) -> None:
        """Fail the proposer's future with this error, if the proposer waits."""
        if self.answer is not None:
            self.replica.process.post(settle, self.answer, error)


class Log:
    """The simulated log that all nodes of a cluster share. It elects leaders, commits entries, and injects faults.

    Args:
        members: the nodes that vote.
        witness: is called with each entry when it is committed, before any replica gets it.

    Attributes:
        trouble: how often an entry or its answer is lost, late or duplicated, from 0 to 1.
        delay: the mean seconds until a majority has an entry.
    """

    def __init__(
        self, network: Network[Any], members: Sequence[NodeId], witness: Callable[[int, str, bytes], None]
    ) -> None:
        self.members = members
        self.entries: list[tuple[str, bytes]] = []
        self.replicas: dict[NodeId, Replica] = {}
        self.leader: NodeId | None = members[0]
        self.term = 1
        self.trouble = 0.0
        self.delay = 0.002
        #: Seconds by which the disk of a member delays each entry.
        self.disk_delays: dict[NodeId, float] = {}
        #: Called once with the author of the next entry about actors, at the moment when it is committed.
        self.ambush: Callable[[NodeId], object] | None = None
        #: Sees each proposal first, and returns whether it never leaves its node.
        self.intercept: Callable[[Proposal], bool] | None = None
        self.network = network
        self.world = network.world
        self._witness = witness
        self._random = self.world.stream(f"log of {members[0]}")
        self._open: list[Proposal] = []

    # ------------------------------------------------------------ who leads

    def _reaches_majority(self, node_id: NodeId) -> bool:
        if not self.replicas[node_id].process.runs:
            return False
        heard = sum(
            self.replicas[member].process.runs and self.network.connects(node_id.key, member.key)
            for member in self.members
        )
        return heard * 2 > len(self.members)

    def leader_for(self, node_id: NodeId) -> NodeId | None:
        """Return the leader if it reaches both a majority and the node `node_id`; otherwise None."""
        leader = self.leader
        if leader is None or not self._reaches_majority(leader) or not self.network.connects(leader.key, node_id.key):
            return None
        return leader

    def restarted(self, node_id: NodeId) -> None:
        """Record that a node has begun a new incarnation, so it no longer leads."""
        if self.leader == node_id:
            self.leader = None
            self.look_soon()

    def look_soon(self) -> None:
        """After a random election delay, elect a new leader if no leader works. Call this when the cluster changes."""
        self.world.after(self._random.uniform(*_ELECTION), self.elect)

    def elect(self, *, anew: bool = False) -> None:
        """Elect a leader if there is no working leader.

        Args:
            anew: whether to hold an election even if the leader works.
        """
        if not anew and self.leader is not None and self._reaches_majority(self.leader):
            self._commit(self.term)
            return
        candidates = [member for member in self.members if self._reaches_majority(member)]
        if not candidates:
            return
        if self.leader is not None:
            self.replicas[self.leader].leads_until = self.world.now + self._random.uniform(0.0, _ELECTION[1])
        self.term += 1
        self.leader = self._random.choice(candidates)
        self.replicas[self.leader].term = self.term
        self.world.coverage["election"] += 1
        kept = self._random.randint(0, len(self._open))
        proposals, self._open = self._open, []
        for proposal in proposals[:kept]:
            self._append(proposal)
        for proposal in proposals[kept:]:
            self.world.coverage["entry lost with its leader"] += 1
            proposal.fail(ProposalLost("another leader has overwritten the entry"))

    # ------------------------------------------------------------ entries

    def propose(self, proposal: Proposal) -> None:
        """Send a node's proposed log entry to the leader. A random fault may lose, delay or duplicate it on the way."""
        luck, chance = self._random.random(), self.trouble / 4
        if (self.intercept is not None and self.intercept(proposal)) or luck < chance:
            self._lose(proposal, "entry lost")
        elif luck < 2 * chance:
            self.world.after(self._random.uniform(0.0, _LATE), self._take, proposal.copy())
            self._lose(proposal, "entry late")
        else:
            if luck < 3 * chance:
                self.world.after(self._random.uniform(0.0, _LATE), self._take, proposal.copy())
                self.world.coverage["entry doubled"] += 1
            author = proposal.replica.node_id
            link = author.key, (self.leader or author).key, _CONNECTION
            self.network.enqueue(link, len(proposal.data), self.network.latency(), self._take, proposal)

    def _lose(self, proposal: Proposal, what: str) -> None:
        self.world.coverage[what] += 1
        error = ProposalLost("the leader did not say whether it took the proposal")
        self.world.after(self.network.silence(), proposal.fail, error)

    def _take(self, proposal: Proposal) -> None:
        if self.leader_for(proposal.replica.node_id) is None:
            proposal.fail(NotLeader("nobody leads the cluster"))
            return
        self._open.append(proposal)
        self.world.after(self._random.expovariate(1 / self.delay), self._commit, self.term)

    def _commit(self, term: int) -> None:
        if term != self.term or self.leader is None or not self._reaches_majority(self.leader):
            return  # the next leader decides
        proposals, self._open = self._open, []
        for proposal in proposals:
            self._append(proposal)

    def _append(self, proposal: Proposal) -> None:
        self.entries.append((proposal.machine, proposal.data))
        index = len(self.entries)
        self.world.step(COMMITTED, index)
        self._witness(index, proposal.machine, proposal.data)
        if proposal.answer is not None:
            if self._random.random() < self.trouble / 4:
                self._lose(proposal, "answer lost")
            else:
                proposal.replica.waiting[index] = proposal.answer
        for replica in self.replicas.values():
            link = (self.leader or replica.node_id).key, replica.node_id.key, _CONNECTION
            delay = self.network.latency() + self.disk_delays.get(replica.node_id, 0.0)
            self.network.enqueue(link, len(proposal.data), delay, self._tell, replica, index)
        if self.ambush is not None and proposal.machine == ACTORS:
            strike, self.ambush = self.ambush, None
            strike(proposal.replica.node_id)

    def _tell(self, replica: Replica, index: int) -> None:
        if self.leader is not None and self.network.connects(self.leader.key, replica.node_id.key):
            replica.process.post(replica.catch_up, index, self.term)

    def read(self, replica: Replica, answer: asyncio.Future[int]) -> None:
        """Simulate Raft's ReadIndex: resolve `answer` with the index that `replica` must apply before it may read.

        `answer` fails with NotLeader if no working leader reaches the replica.
        """
        if self.leader_for(replica.node_id) is None:
            replica.process.post(settle, answer, NotLeader("nobody leads the cluster"))
        else:
            replica.process.post(settle, answer, len(self.entries))


class Replica:
    """One node's view of the simulated log. It stands in for `RaftConsensus`.

    Args:
        machines: the state machines that get the entries, by name.
    """

    def __init__(self, log: Log, node_id: NodeId, process: Process, machines: Mapping[str, Machine]) -> None:
        self.node_id = node_id
        self.process = process
        self.machines = machines
        self.applied = 0
        self.term = log.term
        #: A leader that was replaced takes itself for the leader until then.
        self.leads_until = 0.0
        #: The futures that wait for an entry's result, by the entry's index.
        self.waiting: dict[int, asyncio.Future[bytes]] = {}
        self._readers: list[tuple[int, asyncio.Future[None]]] = []
        self._log = log
        log.replicas[node_id] = self

    @property
    def applied_index(self) -> int:
        """The index of the last entry that this node has applied."""
        return self.applied

    def catch_up(self, index: int, term: int) -> None:
        """Apply the log entries up to `index` to this node's state machines, and adopt `term` if it is newer."""
        if term > self.term:
            self.term, self.leads_until = term, 0.0
        while self.applied < index:
            machine, data = self._log.entries[self.applied]
            self.applied += 1
            result = self.machines[machine].apply(self.applied, data)
            if (answer := self.waiting.pop(self.applied, None)) is not None:
                is_lost = machine == ACTORS and self._log.trouble and self.applied % 50 == 0
                settle(answer, b"" if is_lost else result)
        for wanted, reader in self._readers:
            if wanted <= self.applied:
                settle(reader, None)
        self._readers = [waits for waits in self._readers if waits[0] > self.applied]

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = 30.0) -> bytes:
        """Propose an entry, and return the state machine's result once this node has applied it."""

        def attempt(answer: asyncio.Future[bytes]) -> Awaitable[bytes]:
            self._log.propose(Proposal(self, machine, data, answer))
            return answer

        return await _retry(attempt, timeout, ProposalLost("the entry was not committed in time", retryable=False))

    async def read(self, timeout: float | None = 30.0) -> None:
        """Wait until this node has applied all entries that were committed before the call."""

        async def attempt(answer: asyncio.Future[int]) -> None:
            self._log.world.after(2 * self._log.network.latency(), self._log.read, self, answer)
            if (index := await answer) > self.applied:
                self._readers.append((index, reader := answer.get_loop().create_future()))
                await reader

        await _retry(attempt, timeout, NotLeader("no leader was confirmed in time"))

    def is_leader(self) -> bool:
        """Return whether this node believes that it leads. A replaced leader may believe so for a while."""
        return self._log.leader == self.node_id or self._log.world.now < self.leads_until

    def get_leader(self) -> NodeId | None:
        """Return the current leader, or None."""
        return self._log.leader

    def get_cluster_nodes(self) -> Sequence[NodeId]:
        """Return the nodes that vote."""
        return self._log.members

    def get_address(self, node_id: NodeId) -> str:
        """Return the node's id as text, which serves as its address on the simulated network."""
        return str(node_id)

    def get_current_term(self) -> int:
        """Return the latest term that this node knows."""
        return self.term


async def _retry(
    attempt: Callable[[asyncio.Future[Any]], Awaitable[_Result]], timeout: float | None, late: OrbitError
) -> _Result:
    """Call `attempt` until it raises no NotLeader, and return its result. Each call gets a new future for its answer.

    `timeout` limits all attempts together. If it expires during an attempt, the error `late` is raised. If it leaves no
    time for another attempt, the last NotLeader is raised.
    """
    loop = asyncio.get_running_loop()
    deadline = inf if timeout is None else loop.time() + timeout
    while True:
        try:
            async with asyncio.timeout_at(deadline):
                return await attempt(loop.create_future())
        except NotLeader:
            if loop.time() + _PAUSE >= deadline:
                raise
        except builtins.TimeoutError as error:
            raise late from error
        await asyncio.sleep(_PAUSE)
