"""A stand-in for `RaftConsensus` in lease simulations: the real Raft core, on a simulated network and disk."""

from __future__ import annotations

import asyncio
import builtins
import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.errors import OrbitError
from orbit_lite.model import LiteCommand, LiteKind, LogEntry, NodeId
from orbit_lite.raft import NotLeader, ProposalDropped, ProposalLost, RaftConfig, Response, Role
from orbit_lite.raft.core.messages import Outgoing, Ready
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.simulation.kernel.network import Call, Network
from tests.simulators.kernel import StallingProcess, start_call

_Result = TypeVar("_Result")

#: The two connections between nodes, and the seconds that a call on them may take.
RAFT, LEASES, TIMEOUT = "raft", "leases", 2.0
#: Fewer heartbeats than real nodes send, since they take most of a run's time.
_CONFIG = RaftConfig(heartbeat_interval=0.5, election_timeout_min=1.0, election_timeout_max=1.5)
#: Seconds before a refused proposal is made again.
_PAUSE = 0.2


class Log:
    """One node's replicated log: it drives a `RaftCore`, and applies the entries to the directory's state machine.

    Attributes:
        disk: the log's store, which outlasts the process.
        write_time: the seconds by which a fault delays each write.
        apply_time: the seconds by which a fault delays applying committed entries.
    """

    failure = None

    def __init__(
        self,
        node_id: NodeId,
        disk: MemoryLogStore,
        process: StallingProcess,
        network: Network[Any],
        random: Callable[[], float],
    ) -> None:
        self.node_id = node_id
        self.name = node_id.key
        self.disk = disk
        self.process = process
        self.core = RaftCore(node_id, _CONFIG, disk.load(), now=process.time(), random=random)
        self.core.is_thrifty = True
        self.machine = DirectoryMachine()
        self.write_time = self.apply_time = 0.0
        self.disk_delay = 0.0  # seconds that each write takes without a fault
        self._network = network
        self._due = math.inf
        self._committed: deque[LogEntry] = deque()
        self._results: dict[int, tuple[int, bytes]] = {}  # term and reply, by index
        self._applied = asyncio.Event()

    # ------------------------------------------------------------ the core's duties

    def pump(self) -> None:
        """Send, save and apply what the Raft core has ready, and set its timer. Call this after each input."""
        core = self.core
        while core.has_ready():
            ready = core.ready()
            for sent in ready.at_once:
                self._send(sent)
            if ready.committed:
                self._committed += ready.committed
                if self.apply_time:
                    self.process.call_later(self.apply_time, self._apply, ready.committed[-1].index)
                else:
                    self.process.call_soon(self._apply, ready.committed[-1].index)
            write_time = self.write_time + self.disk_delay
            if ready.must_persist and write_time:
                self.process.call_later(write_time, self._save_late, ready)
            else:
                self._save(ready)
        if core.next_deadline < self._due:
            self._due = core.next_deadline
            self.process.call_at(self._due, self._wake, self._due)

    def _wake(self, due: float) -> None:
        if due == self._due:
            self._due = math.inf
            self.core.handle_timer(self.process.time())
            self.pump()

    def _save_late(self, ready: Ready) -> None:
        self._save(ready)
        self.pump()

    def _save(self, ready: Ready) -> None:
        if ready.must_persist:
            self.disk.save(hard_state=ready.hard_state, entries=ready.entries)
        self.core.persisted(ready, self.process.time())
        for sent in ready.requests:
            self._send(sent)
        for answer in ready.answers:
            call: Any = answer.token
            call.reply(answer.response)

    def _apply(self, last: int) -> None:
        while self._committed and self._committed[0].index <= last:
            entry, reply = self._committed.popleft(), b""
            if isinstance(command := entry.command, LiteCommand) and command.kind == LiteKind.DIRECTORY:
                reply = self.machine.apply(entry.index, command.data)
            self._results[entry.index] = entry.term, reply
        self._applied.set()
        self._applied.clear()

    def _send(self, sent: Outgoing) -> None:
        def arrive(call: Call) -> None:
            log = self._network.hosts[sent.to.key].log
            log.process.call_now(log.receive, sent, call)

        done = partial(self.process.call_now, self._answered, sent)
        Call(self._network, (self.name, sent.to.key, RAFT), arrive, done, TIMEOUT)

    def receive(self, sent: Outgoing, call: Call) -> None:
        self.core.receive(sent.request, token=call, now=self.process.time(), transfer=sent.transfer)
        self.pump()

    def ask(self, way: str, to: NodeId, answer: Callable[[Any], _Result]) -> asyncio.Future[_Result]:
        """Simulate a request to the node `to`, and return a future for the result or error.

        Args:
            way: names the connection to use, since two nodes have several.
            answer: computes the result. It is called with the target node when the request arrives there.
        """

        def serve(call: Call) -> None:
            try:
                call.reply(answer(self._network.hosts[to.key]))
            except OrbitError as error:
                call.reply(error)

        def arrive(call: Call) -> None:
            self._network.hosts[to.key].process.call_now(serve, call)

        return start_call(self._network, (self.name, to.key, way), arrive, self.process.call_now, TIMEOUT)

    def _answered(self, sent: Outgoing, response: Response | OrbitError) -> None:
        if isinstance(response, OrbitError):
            self.core.unreachable(sent, self.process.time())
        else:
            self.core.receive_response(sent, response, self.process.time())
        self.pump()

    def append(self, command: LiteCommand) -> tuple[int, int]:
        """Propose a command to the Raft core, and return the new entry's term and index.

        Raises NotLeader or ProposalDropped.
        """
        position = self.core.propose([command], self.process.time())
        self.process.call_soon(self.pump)
        return position

    # ------------------------------------------------------------ as RaftConsensus

    async def propose(self, machine: str, data: bytes, *, timeout: float | None = None) -> bytes:
        try:
            async with asyncio.timeout(timeout):
                term, index = await self._submit(LiteCommand(machine, "", 0, data))
                while index not in self._results:
                    await self._applied.wait()
        except builtins.TimeoutError as error:
            raise ProposalLost("the entry was not committed in time", retryable=False) from error
        if self._results[index][0] != term:
            raise ProposalDropped("another leader has overwritten the entry")
        return self._results[index][1]

    async def _submit(self, command: LiteCommand) -> tuple[int, int]:
        while True:
            try:
                if (leader := self.core.leader) is None or leader == self.node_id:
                    return self.append(command)
                appended: tuple[int, int] = await self.ask(RAFT, leader, lambda at: at.log.append(command))
                return appended
            except (NotLeader, ProposalDropped):
                await asyncio.sleep(_PAUSE)
            except OrbitError as error:
                raise ProposalLost("the leader did not say whether it took the proposal") from error

    async def read(self, timeout: float | None = None) -> None:
        await self.propose(LiteKind.DATA, b"", timeout=timeout)

    def is_leader(self) -> bool:
        return self.core.role is Role.LEADER

    def get_leader(self) -> NodeId | None:
        return self.core.leader

    def get_cluster_nodes(self) -> Sequence[NodeId]:
        return [member.node_id for member in self.core.configuration.members]

    def get_address(self, node_id: NodeId) -> str:
        return node_id.key

    def get_current_term(self) -> int:
        return self.core.term
