"""Checks that a majority that can exchange every message gets ahead, and that no needless election disturbs it.

`orbit-lite sim` drives Raft's core itself. Here each member is a whole `RaftConsensus` in a process of its own,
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
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report
from orbit_lite.testing.simulation.kernel.network import Call, Link, Network, Weather, between, links, settle
from orbit_lite.testing.simulation.kernel.world import World
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from tests.simulators.kernel import StallingProcess, TaskDriver, full_plan

MAJORITY_RULES = {
    "progress": "while a majority can exchange every message, commands commit, and each reachable member applies them",
    "stable leader": "a healthy cluster has no election",
    "available reads": "reads work while a majority answers heartbeats and nobody else can lead",
    "bounded lag": "commits leave a majority at most an election timeout behind in applying",
}

HARDSHIPS = (
    "large messages lost",
    "distant member under steady reads",
    "slow apply",
    "thin links",
    "links that hide their progress",
    "large messages lost without a successor",
    "unequal apply under steady writes",
    "needed member replays its log",
)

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
#: Seconds of applying by which a majority may be behind the commits: the longest election timeout.
_MAX_LAG = 2.0


def run_majority(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate a Raft cluster under the hardship of one seed, and return the report.

    Args:
        nodes: at least 2. None takes 2 for a third of the seeds, and else 3 for even seeds and 5 for odd seeds.
        config: ignored, since a run lasts as long as its hardship.
    """
    nodes = nodes or (2 if seed % 45 >= 30 else 5 if seed % 2 else 3)
    return MajoritySimulation(seed, nodes, plan or full_plan(config), traced=traced).run()


class _Network(Network["_Member"]):
    """A simulated network whose links can also lose only the large messages."""

    def __init__(self, world: World) -> None:
        super().__init__(world.after, world.stream("network"), world.coverage)
        self._largest: dict[Link, int] = {}  # bytes; only of the links that lose large messages

    def lose_large(self, broken: Iterable[Link], largest: int) -> None:
        """Lose the messages of more than `largest` bytes, as a tunnel with a wrong MTU does, until `heal`."""
        self._largest.update(dict.fromkeys(broken, largest))

    def heal(self) -> None:
        self._largest.clear()
        super().heal()

    def send(self, link: Link, deliver: Callable[..., object], *arguments: Any, size: int = 0) -> bool:
        return size <= self._largest.get(link, size) and super().send(link, deliver, *arguments, size=size)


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
        super().__init__(source.network, link, self._arrive, partial(source.process.post, settle, self.answer))
        source.network.enqueue(link, 0, _TIMEOUT, self.expire)  # no time limit runs while its bytes move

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
        return self._member.process.time() if is_moving and not self._member.is_behind_proxy else -inf


class _Member:
    """A Raft node in a simulated process. This object also serves as the state machine that the node replicates.

    Attributes:
        apply_seconds: for how many seconds applying one command blocks the process.
        is_behind_proxy: whether its transport sees none of its bytes move.
    """

    def __init__(self, node_id: NodeId, founders: list[NodeId], network: _Network, process: StallingProcess) -> None:
        self.name = node_id.key
        self.network = network
        self.process = process
        self.apply_seconds = 0.0
        self.is_behind_proxy = False
        self.applied: list[int] = []
        store = MemoryLogStore(node_id.key)  # a random id would keep a seed from repeating its run
        self._new_node = partial(RaftConsensus, node_id, founders, store=store)
        self.node = self._new_node(machines={"m": _Machine(self.apply)})

    async def start(self, transport: _Transport) -> None:
        self.node.tell(partial(self.process.world.note, self.name))
        await self.node.start(transport)

    async def restart(self, transport: _Transport) -> None:
        """Start a new node on the same store, which applies the whole log again."""
        await self.node.stop(hand_over=False)
        self.applied.clear()
        self.node = self._new_node(machines={"m": _Machine(self.apply)})
        await self.start(transport)

    def apply(self, index: int, data: bytes) -> bytes:
        self.applied.append(index)
        self.process.world.step(_APPLIED, index)
        if self.apply_seconds:
            self.process.block(self.apply_seconds)
        return b""


class _Machine:
    """The state machine of one start of a member."""

    def __init__(self, apply: Callable[[int, bytes], bytes]) -> None:
        self.apply = apply

    def snapshot(self) -> bytes:
        raise NotImplementedError("a run is too short for a snapshot")

    def restore(self, data: bytes) -> None:
        raise NotImplementedError("a run is too short for a snapshot")


class MajoritySimulation(TaskDriver):
    """Checks that a Raft cluster keeps committing and applying commands under one lasting fault, such as slow links.

    The cluster has two or more nodes with default settings. The seed chooses the fault from `HARDSHIPS`.
    """

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        super().__init__(seed, nodes, Plan(1 << 62, 1, plan.actions), traced=traced)
        world = self.world
        self._network = _Network(world)
        self._network.weather = Weather(minimum_delay=0.001, maximum_delay=0.001)  # in order, as on a connection
        self._reports_bytes = world.stream("transport").random() < 0.7
        self._transport = _ReportingTransport if self._reports_bytes else _Transport
        self._members: list[_Member] = []
        self._calls = 0
        self._end = _SETTLED + 1  # unless a hardship has begun by then

    def _begin(self) -> None:
        founders = [NodeId(f"n{number}") for number in range(1, self.founders + 1)]
        for node_id in founders:
            member = _Member(node_id, founders, self._network, StallingProcess(self.world, node_id.key))
            self._network.hosts[member.name] = member
            self._members.append(member)
            member.process.spawn(member.start(self._transport(member)))

    def _draw_actions(self) -> Iterable[Action]:
        random = self.world.stream("faults")
        hardships = HARDSHIPS if self.founders > 2 else HARDSHIPS[1:]  # of two members, no majority is left
        return [Action(_SETTLED, random.choice(hardships), (random.random(), random.random(), random.random()))]

    def _act(self, action: Action) -> None:
        leader, *followers = sorted(self._members, key=lambda member: not member.node.is_leader())
        self._end = inf
        self.world.coverage[action.kind] += 1
        self.world.note("fault", f"{action.kind}, while {leader.name} leads")
        begin = (
            self._lose_large_messages,
            self._read_far_away,
            self._slow_down_apply,
            self._narrow_links,
            self._hide_progress,
            self._leave_no_successor,
            self._write_to_unequal_members,
            self._replay_log,
        )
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

    def _hide_progress(self, leader: _Member, followers: list[_Member], thin: float, *_: float) -> None:
        """Send a large command over thin links that show no moving bytes.

        At 1 Mbit/s, expect no election. On thinner links, leaders may resign, but the command must commit in the end.
        """
        for member in self._members:
            member.is_behind_proxy = True
        is_too_thin = thin >= 0.5
        self._network.rate = 25_000 if is_too_thin else 125_000
        self._propose(leader, bytes(int(self._network.rate * _LONG)))
        seconds = 10 * _LONG * len(self._members) if is_too_thin else 2 * _LONG
        self._expect(self._members, 1, seconds, may_elect=is_too_thin)

    def _leave_no_successor(self, leader: _Member, followers: list[_Member], *_: float) -> None:
        """Lose the leader's large messages while no majority exists without the leader. Expect reads to go on."""
        readers = [leader, *self._keep_bare_majority(followers)]
        self._network.lose_large(links([leader.name], self._network.hosts), _MTU)
        self._propose(leader, _LARGE)
        self._end = self.world.now + _RECOVERY[self._reports_bytes]
        for member in readers:
            member.process.spawn(self._expect_reads(member))

    def _write_to_unequal_members(self, leader: _Member, followers: list[_Member], who: float, *_: float) -> None:
        """Write steadily on a quick member, while a majority applies slowly. Expect that majority to keep up."""
        quick = leader if who < 0.5 else followers[0]
        for member in self._members:
            member.apply_seconds = 0.004 if member is quick else 0.1
        for _writer in range(4):
            quick.process.spawn(self._keep_writing(quick, 15))
        self._expect(self._members, 60, 2 * _LONG)
        self._watch_lag(leader)

    def _replay_log(self, leader: _Member, followers: list[_Member], *_: float) -> None:
        """Restart a member that the majority needs, with 15 s of log to apply. Expect writes to go on meanwhile."""
        needed = self._keep_bare_majority(followers)[0]
        for _command in range(150):
            self._propose(leader, b"small")

        def restart() -> None:
            needed.apply_seconds = 0.1
            needed.process.spawn(needed.restart(self._transport(needed)))
            leader.process.spawn(self._keep_writing(leader, 10))

        self.world.after(0.5, self._propose, leader, b"small")  # its write stores the commit index
        self.world.after(1.0, restart)
        self._expect([leader], 161, 2 * _LONG)

    def _keep_bare_majority(self, followers: list[_Member]) -> list[_Member]:
        """Cut off as many followers as the cluster can spare, and return the other followers."""
        spare = len(followers) // 2
        self._network.cut(between([member.name for member in followers[:spare]], self._network.hosts))
        return followers[spare:]

    # ---------------------------------------------------------------- callers, and the laws

    def _propose(self, member: _Member, command: bytes) -> None:
        async def propose() -> None:
            with suppress(OrbitError):  # `_expect` notices
                await member.node.propose("m", command, timeout=None)

        self._calls += 1
        member.process.spawn(propose())

    async def _keep_reading(self, member: _Member, pause: float) -> None:
        while not self.is_healing:
            self._calls += 1
            with suppress(OrbitError):
                await member.node.read()
            await asyncio.sleep(pause)

    async def _keep_writing(self, member: _Member, count: int) -> None:
        for _ in range(count):
            self._calls += 1
            with suppress(OrbitError):  # `_expect` notices
                await member.node.propose("m", b"small")

    async def _expect_reads(self, member: _Member) -> None:
        while not self.is_healing:
            self._calls += 1
            try:
                await member.node.read(timeout=1.0)
            except OrbitError as error:
                self.world.fail("available reads", f"nobody else can lead, and a read on {member.name} fails: {error}")
            await asyncio.sleep(0.5)

    def _watch_lag(self, leader: _Member) -> None:
        """Keep checking, in the background, how long a majority would need to apply all that is committed."""
        commit = leader.node.core.commit
        lags = sorted((commit - member.node.applied_index) * member.apply_seconds for member in self._members)
        lag = lags[len(lags) // 2]
        if lag > _MAX_LAG:
            self.world.fail("bounded lag", f"a majority needs {lag:.1f} s to apply what is committed")
        elif not self.is_healing:
            self.world.after(0.05, self._watch_lag, leader)

    def _expect(self, members: list[_Member], count: int, seconds: float, *, may_elect: bool = False) -> None:
        """Keep checking, in the background, whether each of `members` has applied `count` commands.

        Once they all have, the run's fault ends. If that takes more than `seconds`, the run fails. Unless `may_elect`
        is set, the run also fails if the leader changes meanwhile.
        """
        world, deadline, term = self.world, self.world.now + seconds, self._term()

        def look() -> None:
            lacking = [member.name for member in members if len(member.applied) < count]
            if self._term() != term and not may_elect:
                world.fail("stable leader", "the leader was lost, although all members can exchange every message")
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
