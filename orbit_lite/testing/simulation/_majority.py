"""Checks the law of progress: while a majority can exchange every message, commands commit, and members apply them.

The other runs drive Raft's core themselves. Here each member is a whole `RaftConsensus` in a process of its own,
because its driver decides which requests leave, and how long applying holds up the event loop.

A run has one hardship, which lasts until the law is fulfilled or its time is up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from orbit_lite.errors import OrbitError
from orbit_lite.model import AppendEntriesRequest, NodeId, RaftCommand
from orbit_lite.raft import RaftConsensus
from orbit_lite.raft.core.log import wire_bytes
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.network import MemoryTransport
from orbit_lite.testing.simulation._kernel.driver import Action, Driver, Plan
from orbit_lite.testing.simulation._kernel.network import Call, Network, Weather, between, links, settle
from orbit_lite.testing.simulation._kernel.process import Process

HARDSHIPS = "large messages lost", "distant member under steady reads", "slow apply", "thin links"

_APPLIED = 1  # kind of step
#: Seconds after which the cluster has its leader, and the hardship begins.
_SETTLED = 10.0
#: Seconds for an answer, as in `GrpcRaftTransport`.
_TIMEOUT = 10.0
#: Bytes of the largest message that passes a broken link, and a command that does not.
_MTU, _LARGE = 1400, bytes(5000)
#: Seconds that each leader with broken links may cost, by whether the transport reports moving bytes.
_RECOVERY = {True: 5.0, False: 15.0}
#: Seconds for which the machines work, or a command travels: longer than any election timeout.
_LONG = 4.0


class _Request(Call):
    """A Raft request on the simulated network, with its size in bytes.

    Attributes:
        is_moving: True from the sending of the request until it arrives. False if the network has lost it.
    """

    def __init__(self, source: _Member, target: _Member, size: int, ask: Callable[[], Awaitable[object]]) -> None:
        self.size = size
        self.is_moving = True
        self.answer: asyncio.Future[Any] = source.process.create_future()
        self._ask = ask
        self._target = target
        link = source.name, target.name, ""
        super().__init__(
            source.network, link, self._arrive, partial(source.process.post, settle, self.answer), _TIMEOUT
        )

    def on_lost(self) -> None:
        self.is_moving = False

    def _arrive(self, _: Call) -> None:
        self.is_moving = False
        self._target.process.spawn(self._serve())

    async def _serve(self) -> None:
        try:
            self.reply(await self._ask())
        except OrbitError as error:
            self.reply(error)


class _Transport(MemoryTransport):
    """A minimal Raft transport on the simulated network, like one that a user might write.

    Only log entries and proposed commands use up a link's bandwidth. All other messages count as 0 bytes.
    """

    def __init__(self, member: _Member) -> None:
        self.addresses = {}
        self._member = member
        self._open: dict[NodeId, list[_Request]] = {}  # only those with a size

    async def _ask(self, target: NodeId, request: Any, *, transfer: bool = False) -> Any:
        entries = request.entries if isinstance(request, AppendEntriesRequest) else ()
        commands = [entry.command for entry in entries]
        return await self._carry(target, commands, lambda node: node.handle(request, transfer=transfer))

    async def forward_proposal(self, target: NodeId, commands: Sequence[RaftCommand]) -> Any:
        return await self._carry(target, commands, lambda node: node.propose_forwarded(commands))

    async def _carry(
        self, target: NodeId, commands: Sequence[RaftCommand], ask: Callable[[RaftConsensus], Awaitable[object]]
    ) -> Any:
        peer = self._member.network.hosts[target.key]
        request = _Request(self._member, peer, sum(map(wire_bytes, commands)), partial(ask, peer.node))
        carried = self._open.setdefault(target, []) if commands else []
        carried.append(request)
        try:
            return await request.answer
        finally:
            carried.remove(request)


class _ReportingTransport(_Transport):
    """A simulated transport that also tells Raft to which peers data is flowing, as `GrpcRaftTransport` does.

    Unlike that transport, it opens no long-lived streams: it sends each request as a separate call.
    """

    def _post_entries(self, *_: object) -> bool:
        return False

    _post_proposal = _post_entries

    def _is_carrying(self, target: NodeId) -> bool:
        return bool(self._open.get(target))

    def _moved_at(self, target: NodeId) -> float:
        is_moving = any(request.is_moving for request in self._open.get(target, ()))
        return self._member.process.time() if is_moving else -inf


class _Member:
    """A Raft node in a simulated process. This object also serves as the state machine that the node replicates.

    Attributes:
        apply_seconds: for how many seconds applying one command blocks the process.
    """

    def __init__(self, node_id: NodeId, founders: list[NodeId], network: Network[_Member], process: Process) -> None:
        self.name = node_id.key
        self.network = network
        self.process = process
        self.apply_seconds = 0.0
        self.applied: list[int] = []
        self.node = RaftConsensus(node_id, founders, store=MemoryLogStore(), machines={"m": self})
        self.node.tell(partial(process.world.note, self.name))

    def apply(self, index: int, data: bytes) -> bytes:
        self.applied.append(index)
        self.process.world.step(_APPLIED, index)
        if self.apply_seconds:
            self.process.block(self.apply_seconds)
        return b""

    def snapshot(self) -> bytes:
        raise NotImplementedError("a run is too short for a snapshot")

    def restore(self, data: bytes) -> None:
        raise NotImplementedError("a run is too short for a snapshot")


class MajoritySimulation(Driver):
    """Checks that a Raft cluster keeps committing and applying commands under one lasting fault, such as slow links.

    The cluster has three or more nodes with default settings. The seed chooses the fault from `HARDSHIPS`.
    """

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        super().__init__(seed, nodes, Plan(1 << 62, 1, plan.actions), traced=traced)
        world = self.world
        self._network = Network[_Member](world.after, world.stream("network"), world.coverage)
        self._network.weather = Weather(minimum_delay=0.001, maximum_delay=0.001)  # in order, as on a connection
        self._reports_bytes = world.stream("transport").random() < 0.7
        self._members: list[_Member] = []
        self._calls = 0
        self._end = _SETTLED + 1  # unless a hardship has begun by then

    def _begin(self) -> None:
        founders = [NodeId(f"n{number}") for number in range(1, self.founders + 1)]
        for node_id in founders:
            member = _Member(node_id, founders, self._network, Process(self.world, node_id.key))
            self._network.hosts[member.name] = member
            self._members.append(member)
            transport = _ReportingTransport(member) if self._reports_bytes else _Transport(member)
            member.process.spawn(member.node.start(transport))

    def _draw_actions(self) -> Iterable[Action]:
        random = self.world.stream("faults")
        return [Action(_SETTLED, random.choice(HARDSHIPS), (random.random(), random.random(), random.random()))]

    def _act(self, action: Action) -> None:
        leader, *followers = sorted(self._members, key=lambda member: not member.node.is_leader())
        self._end = inf
        self.world.coverage[action.kind] += 1
        self.world.note("fault", f"{action.kind}, while {leader.name} leads")
        begin = self._lose_large_messages, self._read_far_away, self._slow_down_apply, self._narrow_links
        begin[HARDSHIPS.index(action.kind)](leader, followers, *action.draws)

    # ---------------------------------------------------------------- hardships

    def _lose_large_messages(
        self, leader: _Member, followers: list[_Member], many: float, way: float, reads: float
    ) -> None:
        """Drop the large messages of a minority that includes the leader. Expect the other members to commit anyway.

        The random number `way` decides whether large messages to the minority are dropped too, or only those from it.
        """
        count = int(many * (len(followers) // 2))
        broken, healthy = [leader, *followers[:count]], followers[count:]
        is_both_ways = way < 0.5
        connect = between if is_both_ways else links
        self._network.lose_large(connect([member.name for member in broken], self._network.hosts), _MTU)
        if reads < 0.5:
            leader.process.spawn(self._keep_reading(leader, pause=0.05))
        self._propose(healthy[-1], _LARGE)
        if is_both_ways:  # a leader learns of the fault only from its own entries, so every broken member has some
            for member in broken:
                member.node.on_leader_elected(lambda _, member=member: self._propose(member, _LARGE))  # type: ignore[misc]
            self._propose(leader, _LARGE)
        self._expect(healthy, 1, _RECOVERY[self._reports_bytes] * len(broken), may_elect=True)

    def _read_far_away(self, leader: _Member, followers: list[_Member], who: float, distance: float, _: float) -> None:
        """Delay one follower's messages while the leader serves constant reads. Expect all members to apply a write.

        Each read makes the leader confirm its leadership with the followers. The leader begins hundreds of these rounds
        before the delayed follower has answered the first.
        """
        distant = followers[int(who * len(followers))]
        self._network.delay(between([distant.name], self._network.hosts), 0.2 + 0.1 * distance, inf)
        leader.process.spawn(self._keep_reading(leader, pause=0.0))
        self.world.after(0.5, self._propose, leader, b"small")
        self._expect(self._members, 1, 2.0)

    def _slow_down_apply(self, leader: _Member, followers: list[_Member], who: float, how: float, _: float) -> None:
        """Propose a burst of commands while the state machine of the leader, the followers or all members is slow."""
        seconds = (0.02, 0.05, 0.25)[int(how * 3)]
        for member in ([leader], followers, self._members)[int(who * 3)]:
            member.apply_seconds = seconds
        count = round(_LONG / seconds)
        for _ in range(count):
            self._propose(leader, b"small")
        self._expect(self._members, count, 2 * _LONG)

    def _narrow_links(self, leader: _Member, followers: list[_Member], *_: float) -> None:
        self._network.rate = len(_LARGE) / _LONG
        self._propose(leader, _LARGE)
        self._expect(self._members, 1, 2 * _LONG)

    # ---------------------------------------------------------------- callers, and the law

    def _propose(self, member: _Member, command: bytes) -> None:
        async def propose() -> None:
            with suppress(OrbitError):  # `_expect` notices
                await member.node.propose("m", command)

        self._calls += 1
        member.process.spawn(propose())

    async def _keep_reading(self, member: _Member, pause: float) -> None:
        while not self.is_healing:
            self._calls += 1
            with suppress(OrbitError):
                await member.node.read()
            await asyncio.sleep(pause)

    def _expect(self, members: list[_Member], count: int, seconds: float, *, may_elect: bool = False) -> None:
        """Keep checking, in the background, whether each of `members` has applied `count` commands.

        Once they all have, the run's fault ends. If that takes more than `seconds`, the run fails. Unless `may_elect`
        is set, the run also fails if the leader changes meanwhile.
        """
        world, deadline, term = self.world, self.world.now + seconds, self._term()

        def look() -> None:
            lacking = [member.name for member in members if len(member.applied) < count]
            if self._term() != term and not may_elect:
                world.fail("progress", "the leader was lost, although all members can exchange every message")
            elif not lacking:
                self._end = world.now
            elif world.now > deadline:
                world.fail("progress", f"after {seconds:g} s, commands are not applied on {', '.join(lacking)}")
            else:
                world.after(0.05, look)

        look()

    def _term(self) -> int:
        """Return the term of the latest leader; 0 while nobody leads."""
        return max((one.node.get_current_term() for one in self._members if one.node.is_leader()), default=0)

    def _recover(self) -> None:
        self._network.heal()
        self.world.wait(self._difference, 2 * _TIMEOUT, rule="convergence")

    def _difference(self) -> str:
        first, *others = self._members
        return next((f"{one.name} differs from {first.name}" for one in others if one.applied != first.applied), "")

    def _count_calls(self) -> int:
        return self._calls
