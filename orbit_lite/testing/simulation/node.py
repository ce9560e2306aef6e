"""A simulated node: a driver of `RaftCore` in virtual time, with a slow disk and a process that can die anywhere.

It does the same as the asyncio driver, in the same order: `Ready` → disk → persisted → requests and answers → state
machine → reads. Other inputs are handled while the disk writes. Every input (message, timer, finished write, client)
ends with a call of `pump`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from random import Random
from typing import Any

from orbit_lite.errors import OrbitError
from orbit_lite.model import LiteCommand, LiteKind, LogEntry, NodeId
from orbit_lite.raft import (
    Configuration,
    InstallSnapshotRequest,
    Member,
    NotLeader,
    ProposalDropped,
    RaftConfig,
    ReadIndexRequest,
    ReadIndexResponse,
    Response,
    Role,
    SnapshotMeta,
    StateMachine,
    StoreFailed,
    TimeoutNowRequest,
    TransferFailed,
)
from orbit_lite.raft.core.configurations import decode_configuration
from orbit_lite.raft.core.departure import check_may_take_over, insistence
from orbit_lite.raft.core.messages import Outgoing, Ready
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.members.vouching import Vouching
from orbit_lite.raft.trust import Introduction
from orbit_lite.testing.simulation.client import LATENCY, Attempt
from orbit_lite.testing.simulation.disk import SimulatedDisk, Write, checksum
from orbit_lite.testing.simulation.invariants import Invariants
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import Violation, World
from orbit_lite.testing.simulation.machine import Replica, Workload
from orbit_lite.testing.simulation.network import Network, Rpc, describe

DELIVERED, ANSWERED, TIMER, WRITTEN, SERVED = 1, 2, 5, 6, 7  # kinds of steps

CLUSTER = "simulation"

#: Points where a process can be made to die, after it has passed them a number of times.
TRAPS = ("before a write", "during a write", "after a write", "between sends", "before applying", "after applying")


@dataclass(eq=False, repr=False)
class SimulatedNode:
    """One node of a simulated Raft cluster: a process that drives a `RaftCore`, and its disk.

    Attributes:
        number: identifies the node in the run's digest.
    """

    node_id: NodeId
    number: int
    disk: SimulatedDisk
    _: KW_ONLY
    world: World
    network: Network
    nodes: Mapping[NodeId, SimulatedNode]
    invariants: Invariants
    config: RaftConfig
    state_machine: Callable[[], StateMachine]
    workload: Workload[Any]
    write_seconds: tuple[float, float]
    is_founder: bool
    died: Callable[[SimulatedNode], None]

    def __post_init__(self) -> None:
        self.name = self.node_id.key
        self.former_disks: list[SimulatedDisk] = []
        self.is_up = False
        self.incarnation = 0
        self.trap: tuple[str, int] | None = None
        self.damage = 0.0  # share of the snapshot chunks that it damages while sending
        self.maximum_write = self.write_seconds[1]  # the current maximum
        self.disk_delay = 0.0  # seconds that its disk adds to each write
        self._random: Random = self.world.stream(f"node {self.node_id.key}")
        self.process = Process(self.world, ahead=self._random.random() * 1000.0)  # each start takes its clock over
        self.core: RaftCore = None  # type: ignore[assignment]  # set by start()
        self._forget()

    def _forget(self) -> None:
        """Reset everything that a process loses when it dies."""
        self.replica = Replica(self.state_machine)
        self.applied = 0
        self.applied_term = 0
        self.configuration: Configuration | None = None  # as of the last applied entry
        self.proposals: dict[int, tuple[int, Attempt]] = {}
        self.reads: list[tuple[int, Attempt]] = []
        self.carrying = Counter[NodeId]()  # its open requests with entries or a chunk, by receiver
        self.saving: Ready | None = None
        self._jobs: deque[tuple[Ready | None, Write]] = deque()
        self._held: list[LogEntry] = []
        self._timer_at = float("inf")
        self._snapshot_index = 0
        self._is_snapshotting = False
        self.trap = None
        self._vouching = Vouching(CLUSTER)

    # ---------------------------------------------------------------- the process

    def start(self) -> None:
        """Start the process from the content of its disk."""
        self._forget()
        self.is_up = True
        self.process = Process(self.world, self.name, rate=self.process.rate, ahead=self.process.ahead)
        self.process.set_exception_handler(lambda _, context: self.world.broken.append(context["exception"]))
        stored = self.disk.load()
        self.core = RaftCore(self.node_id, self.config, stored, now=self.process.time(), random=self._random.random)
        self.core.is_thrifty = True
        if self.network.reports_carrying:
            self.core.is_carrying = lambda node_id: self.carrying[node_id] > 0
        self.invariants.started(self, stored)
        self.world.note(self.name, f"starts: {self._shown()} log …{self.core.last_index}")
        self.pump()

    def kill(self, why: str = "killed") -> None:
        """End the process at once. Writes in progress are lost, kept, or kept in part."""
        if not self.is_up:
            return
        fate = self.disk.crash(self._random)
        if fate:
            self.world.coverage[f"write {fate}"] += 1
        if self.core.snapshot is not None and self.disk.incoming is not None:
            self.world.coverage["snapshot installation interrupted"] += 1
        self.world.note(self.name, why + (f"; the write on the way was {fate}" if fate else ""))
        self.is_up = False
        self.process.kill()
        self.incarnation += 1
        for _, attempt in [*self.proposals.values(), *self.reads]:
            self._refuse(attempt, None, may_have_run=True)  # connection reset
        self.proposals.clear()
        self.reads.clear()
        self.died(self)

    def _trapped(self, point: str) -> bool:
        """Kill the process if a fault has planned a crash at this point in the code. Return whether it was killed."""
        if self.trap is None or self.trap[0] != point:
            return False
        if self.trap[1] > 0:
            self.trap = (point, self.trap[1] - 1)
            return False
        self.world.coverage[f"crash {point}"] += 1
        self.kill(f"dies {point}")
        return True

    # ---------------------------------------------------------------- peers

    def admits(self, peer: SimulatedNode) -> bool:
        """Return whether this node accepts Raft requests from `peer`, by the same rule as a real server.

        The peer must be a member according to this node's configuration. That configuration may be out of date, so it
        is also enough that another member lists the peer as a member.
        """
        if self.core.is_member(peer.node_id) or self._vouching.counts(peer.node_id, peer.disk.store_id):
            return True
        self.world.coverage["stranger refused"] += 1
        if self._vouching.begin(self.world.now):
            self.process.call_later(LATENCY, self._ask_around)
        return False

    def _ask_around(self) -> None:
        """Ask other nodes for their lists of members, to learn whether a peer that this node does not know is a member.

        The node asks the members that it knows. It also asks the cluster's founding nodes, because an operator would
        have put their addresses into a real node's configuration.
        """
        answers = [
            peer.introduction()
            for peer in self.nodes.values()
            if (peer.is_founder or self.core.is_member(peer.node_id))
            and peer.is_up
            and self.network.connects(self.name, peer.name)
            and self.network.connects(peer.name, self.name)
        ]
        self._vouching.end(answers, self.disk.peers(), "", self.world.now)

    def introduction(self) -> Introduction:
        """Return what the node tells its peers in a handshake: its cluster, its id, its store's id and its members."""
        members = {str(member.node_id): "" for member in self.core.configuration.members}
        return Introduction(CLUSTER, str(self.node_id), self.disk.store_id, members=members)

    def accepts(self, peer: SimulatedNode) -> bool:
        """Return whether this node and `peer` may exchange messages.

        They may not if either has lost its Raft store since their first contact. To detect that, each node saves the id
        of a member's store at the first contact, as a real node does after the transport's handshake.
        """
        if self.knows(peer) and peer.knows(self):
            return True
        self.world.coverage["message of a wiped node refused"] += 1
        return False

    def knows(self, peer: SimulatedNode) -> bool:
        """Return whether `peer` still has the same Raft store as before, judging by the store id that this node saved.

        If this node has saved no id for the peer yet, return True. In that case, also save the peer's current store id,
        provided that the peer is a member.
        """
        known = self.disk.peers().get(peer.node_id)
        if known is not None:
            return known == peer.disk.store_id
        if self.is_up and self.core.configuration.member(peer.node_id) is not None:
            self.disk.remember_peer(peer.node_id, peer.disk.store_id)
        return True

    def receive(self, rpc: Rpc) -> None:
        if self.is_up and not self.process.runs:
            self.process.post(self.receive, rpc)
        elif self.is_up and self.accepts(rpc.source) and self.admits(rpc.source) and not self._refuses(rpc):
            self.world.step(DELIVERED, self.number, rpc.source.number, rpc.sent.request.term)
            if self.world.trace is not None:
                self.world.note(self.name, f"< {rpc.source.name} {describe(rpc.carried.request)}")
            self.core.receive(rpc.carried.request, token=rpc, now=self.process.time(), transfer=rpc.sent.transfer)
            self.pump()
        else:
            self.world.after(self.network.weather.minimum_delay, rpc.expire)  # connection refused

    def _refuses(self, rpc: Rpc) -> bool:
        """Return whether the request is a hand-over that this node answers with an error."""
        if isinstance(rpc.carried.request, TimeoutNowRequest):
            try:
                check_may_take_over(self.core, rpc.carried.request)
            except TransferFailed:
                self.world.coverage["hand-over refused"] += 1
                return True
        return False

    def receive_response(self, rpc: Rpc, result: Response | OrbitError) -> None:
        if rpc.size:
            self.carrying[rpc.sent.to] -= 1
        response = None if isinstance(result, OrbitError) or not self.accepts(rpc.target) else result
        self.world.step(ANSWERED, self.number, rpc.target.number, response.term if response else -1)
        if response and self.world.trace is not None:
            self.world.note(self.name, f"< {rpc.target.name} {describe(response)}")
        if rpc.attempt is not None:
            index = response.index if isinstance(response, ReadIndexResponse) else None
            self.world.coverage["read at a follower"] += index is not None
            self._answer_read(rpc.attempt, index)
        elif response is None:
            self._unreachable(rpc.sent)
        else:
            self.core.receive_response(rpc.sent, response, self.process.time())
            self.pump()

    def _unreachable(self, sent: Outgoing) -> None:
        self.core.unreachable(sent, self.process.time())
        self.pump()

    # ---------------------------------------------------------------- time

    def _arm(self) -> None:
        """Schedule a call of `_timer` for the Raft core's next deadline, unless it will run by then anyway."""
        if (due := self.core.next_deadline) < self._timer_at:
            self._timer_at = due
            self.process.call_at(due, self._timer, due)

    def _timer(self, due: float) -> None:
        if due != self._timer_at:
            return
        self._timer_at = float("inf")
        if (now := self.process.time()) >= self.core.next_deadline:
            self.world.step(TIMER, self.number)
            if self.world.trace is not None:
                self.world.note(self.name, f"time is up: {self._shown()}")
            self.core.handle_timer(now)
            self.pump()
        else:
            self._arm()

    # ---------------------------------------------------------------- duties

    def pump(self) -> None:
        """Carry out the work that the Raft core has ready: send messages, write to disk, and apply committed entries.

        Then set the timer for the core's next deadline.
        """
        core = self.core
        self.invariants.observe(self)
        while core.has_ready():
            ready = core.ready()
            self.invariants.handed_out(self, ready)
            for sent in ready.at_once:
                self._send(sent)
            if ready.must_persist:
                if self.saving is not None:
                    raise Violation("one write at a time", f"{self.name}: two Readies to persist")
                self.saving = ready
                self._write(ready, Write(ready.hard_state, ready.entries, ready.chunk, ready.install))
            else:
                self._finish(ready, intact=True)
            if not self.is_up:
                return
            self.invariants.observe(self)
        self._arm()

    def _finish(self, ready: Ready, *, intact: bool) -> None:
        """Do the work in a `Ready` (a batch of output from the Raft core) that had to wait for its write to disk.

        Send its messages, restore the state machine from its snapshot if it has one, apply its committed entries, and
        answer its reads.
        """
        for sent in ready.requests:
            if self._trapped("between sends"):
                return
            self._send(sent)
        for answer in ready.answers:
            if self._trapped("between sends"):
                return
            rpc: Any = answer.token
            self.invariants.answers(self, rpc, answer.response)
            self.network.respond(rpc, answer.response)
        if ready.restore is not None and intact:
            self._restore(ready.restore)
        if ready.committed and not self._apply(ready.committed):
            return
        for state in ready.reads:
            attempt: Any = state.token
            self._answer_read(attempt, state.index)

    def _send(self, sent: Outgoing) -> None:
        self.invariants.sends(self, sent)
        target = self.nodes.get(sent.to)
        if target is None:
            raise Violation("known peers", f"{self.name}: a request to {sent.to}, which never was a member")
        if isinstance(sent.request, InstallSnapshotRequest):
            wait = self._random.random() * self.maximum_write * len(self._jobs)  # the read shares the disk with writes
            self.process.call_later(wait, self._send_chunk, target, sent, sent.request)
        else:
            Rpc(self.network, self, target, sent, sent)

    def _send_chunk(self, target: SimulatedNode, sent: Outgoing, request: InstallSnapshotRequest) -> None:
        try:
            data = self.disk.read_snapshot(request.meta, request.offset, self.config.snapshot_chunk_bytes)
        except LookupError:
            self.world.coverage["snapshot replaced while it was sent"] += 1
            self._unreachable(sent)
            return
        if self._random.random() < self.damage:
            self.world.coverage["snapshot damaged on the way"] += 1
            data = data[:-1] + bytes([data[-1] ^ 1]) if data else data
        Rpc(self.network, self, target, sent, replace(sent, request=replace(request, data=data)))

    # ---------------------------------------------------------------- the disk

    def _write(self, ready: Ready | None, write: Write) -> None:
        """Queue a write to the node's simulated disk. Writes run one at a time, first in, first out."""
        self._jobs.append((ready, write))
        if len(self._jobs) == 1:
            self._begin()

    def _begin(self) -> None:
        _, write = self._jobs[0]
        if self._trapped("before a write"):
            return
        try:
            self.disk.begin(write)
        except StoreFailed as error:
            self.world.coverage["disk full"] += 1
            self.kill(f"stops: {error}")
            return
        if self._trapped("during a write"):
            return
        least = self.write_seconds[0]
        if self.maximum_write > 0.1:
            self.world.coverage["slow write"] += 1
        seconds = least + self._random.random() * (self.maximum_write - least)
        self.world.after(seconds + self.disk_delay, self._written, self.incarnation)

    def _written(self, incarnation: int) -> None:
        """Complete the oldest write to the disk, even if the process is suspended.

        Do nothing if the process has died since: `kill` has then decided which of its writes reached the disk.
        """
        if incarnation != self.incarnation:
            return
        _, write = self._jobs[0]
        try:
            intact = self.disk.finish(write)
        except StoreFailed as error:
            self.world.coverage["disk error"] += 1
            self.kill(f"stops: {error}")
            return
        self.world.step(WRITTEN, self.number, self.disk.last_index, self.disk.hard_state.term)
        if not self._trapped("after a write"):
            self.process.call_now(self._saved, intact)

    def _saved(self, intact: bool) -> None:
        ready, write = self._jobs.popleft()
        if self._jobs:
            self._begin()
            if not self.is_up:
                return
        if ready is not None:
            self.saving = None
            self.invariants.saved(self, ready, intact)
            if ready.install is not None:
                self.world.coverage["snapshot installed" if intact else "snapshot found damaged"] += 1
            self.core.persisted(ready, self.process.time(), snapshot_intact=intact)
            self.invariants.observe(self)
            self._finish(ready, intact=intact)
            if not self.is_up:
                return
            if self._held:
                held, self._held = self._held, []
                if not self._apply(held):
                    return
        elif write.snapshot is not None:
            self._is_snapshotting = False
            if self.disk.snapshot == write.snapshot[0]:
                self.core.compacted(write.snapshot[0])
        self.pump()

    # ---------------------------------------------------------------- the state machine

    def _apply(self, entries: tuple[LogEntry, ...] | list[LogEntry]) -> bool:
        """Apply committed entries and answer their proposers. Return False if the process died."""
        if self._trapped("before applying"):
            return False
        if self.saving is not None and entries[0].index > self.applied + 1:
            self._held += entries  # they follow entries of the Ready that is being written
            return True
        for entry in entries:
            if entry.index != self.applied + 1:
                raise Violation("state machine safety", f"{self.name} applies {entry.index} after {self.applied}")
            command = entry.command
            result: bytes | None = b""
            if isinstance(command, LiteCommand):
                if command.kind == LiteKind.DATA:
                    result = self.replica.apply(entry.index, command.client, command.seq, command.data)
                elif command.kind == LiteKind.CONFIG:
                    self._configure(decode_configuration(command.data))
            self.applied, self.applied_term = entry.index, entry.term
            self.invariants.applied(self, entry, result)
            if self.proposals and (proposal := self.proposals.pop(entry.index, None)) is not None:
                term, attempt = proposal
                if term == entry.term and result is not None:
                    self._answer(attempt, entry.index, result)
                else:
                    self._refuse(attempt, self.core.leader, may_have_run=True)
        if self._trapped("after applying"):
            return False
        if self.reads:
            self._answer_reads()
        if not self._is_snapshotting and self.core.is_snapshot_due(self._snapshot_index, self.applied):
            self._take_snapshot()
        return self.is_up

    def _configure(self, configuration: Configuration) -> None:
        """Note a committed membership, and forget the store ids of removed nodes, which may return with a new store."""
        self.configuration = configuration
        for peer in list(self.disk.peers()):
            if configuration.member(peer) is None:
                self.disk.remember_peer(peer, None)

    def _take_snapshot(self) -> None:
        if self.configuration is None:
            raise Violation("snapshot", f"{self.name}: entries were applied before any configuration")
        data = self.replica.snapshot()
        meta = SnapshotMeta(self.applied, self.applied_term, self.configuration, len(data), checksum(data))
        self.invariants.snapshot(self, meta)
        self._snapshot_index = meta.index
        self._is_snapshotting = True
        self.world.coverage["snapshot taken"] += 1
        self._write(None, Write(snapshot=(meta, data, self.core.first_index_after(meta))))

    def _restore(self, meta: SnapshotMeta) -> None:
        self.replica = Replica(self.state_machine)
        self.replica.restore(self.disk.read_snapshot(meta, 0, meta.size))
        self.applied, self.applied_term = meta.index, meta.term
        self._snapshot_index = meta.index
        self._configure(meta.configuration)
        self.invariants.restored(self, meta)
        for index in [index for index in self.proposals if index <= meta.index]:
            self._refuse(self.proposals.pop(index)[1], None, may_have_run=True)
        self._answer_reads()

    # ---------------------------------------------------------------- clients

    def serve(self, attempt: Attempt) -> None:
        """Handle a client's request: propose its write to Raft, or begin its read. If that fails, refuse it."""
        if not self.is_up:
            self._refuse(attempt, None, may_have_run=False)
            return
        if not self.process.runs:
            self.process.post(self.serve, attempt)
            return
        self.world.step(SERVED, self.number, attempt.number)
        if self.world.trace is not None:
            self.world.note(self.name, f"< {attempt.client.name} {attempt.operation}")
        try:
            if attempt.command is not None:
                command = LiteCommand(LiteKind.DATA, attempt.client.name, attempt.seq, attempt.command)
                term, index = self.core.propose([command], self.process.time())
                before = self.proposals.get(index)
                self.proposals[index] = (term, attempt)
                if before is not None:
                    self._refuse(before[1], None, may_have_run=True)
            elif (
                self.core.role is not Role.LEADER and (leader := self.core.leader) is not None and leader in self.nodes
            ):
                self._read_as_follower(attempt, self.nodes[leader])
            else:
                self.core.read(attempt, self.process.time())
        except NotLeader as error:
            self._refuse(attempt, error.leader, may_have_run=False)
        except ProposalDropped:
            self.world.coverage["proposal dropped"] += 1
            self._refuse(attempt, None, may_have_run=False)
        self.pump()

    def _read_as_follower(self, attempt: Attempt, leader: SimulatedNode) -> None:
        sent = Outgoing(leader.node_id, ReadIndexRequest(self.core.term, self.node_id))
        Rpc(self.network, self, leader, sent, sent).attempt = attempt

    def _answer_read(self, attempt: object, index: int | None) -> None:
        """Answer a read once all entries up to `index` are applied. If `index` is None, tell the client to retry."""
        if not isinstance(attempt, Attempt):
            raise Violation("reads", f"{self.name}: an answer to a read that nobody asked for")
        if index is None:
            self._refuse(attempt, self.core.leader, may_have_run=False)
            return
        self.invariants.read(self, attempt, index)
        self.reads.append((index, attempt))
        self._answer_reads()

    def _answer_reads(self) -> None:
        waiting = []
        for index, attempt in self.reads:
            if index <= self.applied:
                self._answer(attempt, 0, self.workload.query(self.replica.machine, attempt.operation))
            else:
                waiting.append((index, attempt))
        self.reads = waiting

    def _answer(self, attempt: Attempt, index: int, result: bytes) -> None:
        self.world.after(self._random.random() * LATENCY, self._answered, attempt, index, result)

    def _answered(self, attempt: Attempt, index: int, result: bytes) -> None:
        if attempt.client.done(attempt, result):
            self.invariants.acknowledged(attempt, index)
            if self.world.trace is not None:
                self.world.note(attempt.client.name, f"{attempt.operation} → {result!r}")

    def _refuse(self, attempt: Attempt, leader: NodeId | None, *, may_have_run: bool) -> None:
        self.world.after(self._random.random() * LATENCY, attempt.client.refused, attempt, leader, may_have_run)

    # ---------------------------------------------------------------- the operator

    def change(self, member: Member | None, node_id: NodeId) -> None:
        """Ask the node's Raft core to make `member` the new membership entry of `node_id`. None removes that node.

        Raises NotLeader or ChangeRefused.
        """
        self.core.change(member, node_id, self.process.time())
        self.pump()

    def transfer(self, target: NodeId) -> None:
        self.core.transfer(target, self.process.time())
        self.pump()

    def set_draining(self, is_draining: bool) -> None:
        self.core._set_draining(is_draining, self.process.time())
        self.pump()

    def insist(self, voter: NodeId) -> bool:
        """Make a draining voter campaign, if the Raft core allows that now. Return whether it does."""
        if (sent := insistence(self.core, voter)) is not None:
            self.world.coverage["hand-over to a draining voter"] += 1
            self._send(sent)
        return sent is not None

    def wipe(self, disk: SimulatedDisk) -> None:
        """Simulate the loss of the node's data by replacing its disk with `disk`. The node must not be running."""
        self.former_disks.append(self.disk)
        self.disk = disk

    def _shown(self) -> str:
        core = self.core
        return f"{core.role.value} term {core.term} commit {core.commit}"
