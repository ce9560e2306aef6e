"""One run of a cluster whose actors are a bank, from a seed to a report."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cache

from orbit_lite.actors import ActorRegistry
from orbit_lite.model import LiteKind, NodeId
from orbit_lite.records import ACTORS, RecordsMachine
from orbit_lite.testing.simulation.actors.bank import BOOK, Account, Operation
from orbit_lite.testing.simulation.actors.customers import TILL, VAULT, Customers
from orbit_lite.testing.simulation.actors.log import Log
from orbit_lite.testing.simulation.actors.member import Member
from orbit_lite.testing.simulation.actors.network import Network
from orbit_lite.testing.simulation.actors.rules import Witness
from orbit_lite.testing.simulation.actors.vault import Vault
from orbit_lite.testing.simulation.faults import Action, draw_weighted, duration
from orbit_lite.testing.simulation.process import quiet, repeatable
from orbit_lite.testing.simulation.run import Plan, Report
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from orbit_lite.testing.simulation.world import Violation, World
from orbit_lite.transactions import DECISIONS

__all__ = ["BANK_FAULTS", "BankSimulation", "run_bank"]

#: What may happen to the cluster, and how often each is drawn.
BANK_FAULTS = {
    "kill": 4,
    "kill all": 1,
    "ambush": 4,
    "ambush at the vault": 2,
    "pause": 3,
    "isolation": 3,
    "partition": 2,
    "new leader": 2,
    "slow log": 1,
    "moves": 3,
}
#: Virtual seconds with faults, and the most that everything may take afterwards.
_TROUBLE, _PATIENCE = 12.0, 120.0
#: Most seconds that a fault lasts: longer than a lease.
_LONGEST = 10.0
#: Share of the runs with another cluster.
_ABROAD = 0.35
#: Seconds between two checks whether the run has ended.
_LOOK = 0.5


def run_bank(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Run one seed. nodes: None: 3. config: its `steps` and `clients` count, the rest is for Raft."""
    config = config or SimulationConfig()
    return BankSimulation(seed, nodes or 3, plan or Plan(config.steps, config.clients), traced=traced).run()


class BankSimulation:
    """A cluster in virtual time. Call `run` once."""

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        self.world = world = World(seed, traced=traced)
        self.plan = plan
        self._nodes = [NodeId(f"n{number}") for number in range(1, nodes + 1)]
        self._random = world.stream("cluster")
        self._hosts: dict[NodeId, Member] = {}
        self._all: list[Member] = []
        self._operations: dict[int, Operation] = {}
        self._broken: list[Violation] = []
        self._done: list[Action] = []
        self._is_healing = False
        self._vault, self._till = Vault(world, "vault"), Vault(world, "till")
        self._witness = Witness(world, self._operations)
        self._network: Network[Member] = Network(world, self._hosts)
        self._log = Log(self._network, self._nodes, self._witness.entry)
        self._logs = dict.fromkeys(self._nodes, self._log)
        abroad = NodeId("abroad") if self._random.random() < _ABROAD else None
        if abroad is not None:
            self._logs[abroad] = Log(self._network, [abroad], lambda *_: None)
        self._customers = Customers(self._network, self._nodes, self._operations, self._answered, abroad)

    def run(self) -> Report:
        """Run to the end, or to the first broken rule."""
        rule = problem = ""
        with quiet(self._broken, self.world), repeatable(self.world):
            try:
                self._begin()
                self._advance(lambda: self.world.now >= _TROUBLE or self.world.steps >= self.plan.steps)
                self._recover()
                self._check_end()
            except Violation as violation:
                rule, problem = violation.rule, violation.message
            finally:
                for process in (*(member.process for member in self._all), self._customers.process):
                    process.clean_up()
        world = self.world
        return Report(
            seed=world.seed,
            nodes=len(self._nodes),
            steps=world.steps,
            time=world.now,
            digest=world.digest,
            plan=self.plan,
            rule=rule,
            problem=problem,
            actions=tuple(self._done),
            coverage=dict(sorted(world.coverage.items())),
            calls=len(self._operations),
            trace=tuple(world.trace or ()),
        )

    def _advance(self, is_over: Callable[[], bool]) -> None:
        advance = self.world.advance
        while not is_over():
            advance()
            if self._broken:
                raise self._broken[0]

    def _answered(self, operation: Operation) -> None:
        try:
            self._witness.answered(operation)
        except Violation as violation:
            self._broken.append(violation)

    # ------------------------------------------------------------ nodes

    def _begin(self) -> None:
        for node_id in self._logs:
            self._start(node_id)
        luck = self._random
        if not self.plan.calm:
            self._network.delay = luck.choice((0.0005, 0.002, 0.01))
            self._network.loss = luck.choice((0.0, 0.002, 0.02))
            self._log.trouble = luck.choice((0.0, 0.05, 0.3))
            self._log.delay = luck.choice((0.001, 0.005, 0.05))
        drawn = draw_weighted(self.world.stream("faults"), BANK_FAULTS, (0.5, 1.0, 2.0, 4.0), 1.0, _TROUBLE)
        for action in drawn if self.plan.actions is None else self.plan.actions:
            self.world.at(action.time, self._act, action)
        self._customers.begin(self.plan.clients)

    def _start(self, node_id: NodeId) -> None:
        """Start a node, which finds a part of the log in its store."""
        log = self._logs[node_id]
        is_ours = log is self._log
        log.restarted(node_id)
        member = self._hosts[node_id] = Member(
            node_id,
            self._network,
            log,
            incarnation=len(self._all) + 1,
            replayed=self._random.randint(0, len(log.entries)),
            registry=_registry() if is_ours else ActorRegistry(),
            resources={VAULT.addressable_type: self._vault} if is_ours else {TILL.addressable_type: self._till},
            placement={} if is_ours else {BOOK: self._random.choice(self._nodes)},
        )
        self._all.append(member)

    def _kill(self, member: Member, seconds: float) -> None:
        if member.process.is_alive:
            member.kill()
            self._look_soon()
            self.world.after(seconds, self._restart, member.node_id)

    def _restart(self, node_id: NodeId) -> None:
        if not self._hosts[node_id].process.is_alive:
            self._note("starts again", node_id)
            self._start(node_id)

    def _note(self, what: str, node_id: NodeId | None = None) -> None:
        if self.world.trace is not None:
            self.world.note("fault" if node_id is None else node_id.key, what)

    # ------------------------------------------------------------ faults

    def _act(self, action: Action) -> None:
        if self._is_healing:
            return
        self._done.append(action)
        self.world.coverage[action.kind] += 1
        who, how, when = action.draws
        member = list(self._hosts.values())[int(who * len(self._hosts))]
        if who < 0.3 and self._log.leader is not None:
            member = self._hosts[self._log.leader]
        seconds = duration(when, _LONGEST)
        self._note(f"{action.kind} for {seconds:.2f} s", member.node_id)
        match action.kind:
            case "kill":
                self._kill(member, seconds)
            case "ambush":
                self._log.ambush = lambda node_id: self._kill(self._hosts[node_id], seconds)
            case "ambush at the vault":
                self._vault.ambush = lambda: self._kill(self._running(), seconds)
            case "kill all":
                for one in list(self._hosts.values()):
                    self._kill(one, seconds * (1 + how))
            case "pause":
                member.process.pause()
                self._look_soon()
                self.world.after(seconds, self._resume, member)
            case "isolation" | "partition":
                group = [*self._hosts, *([self._customers.node_id] if action.kind == "isolation" else [])]
                others = [node_id for node_id in group if node_id != member.node_id]
                cut = {frozenset((member.node_id, other)) for other in others}
                self._network.cut |= cut
                self._look_soon()
                self.world.after(seconds, self._heal, cut)
            case "moves":
                for step in range(10):
                    self.world.after(seconds * step / 10, member.process.post, member.move_actors)
            case "new leader":
                self._log.elect(anew=True)
            case "slow log":
                before, self._log.delay = self._log.delay, seconds / 2
                self.world.after(seconds, setattr, self._log, "delay", before)

    def _running(self) -> Member:
        """Return the node whose code runs now."""
        loop = asyncio.get_running_loop()
        return next(member for member in self._all if member.process.loop is loop)

    def _resume(self, member: Member) -> None:
        self._note("resumes", member.node_id)
        member.process.resume()
        self._look_soon()

    def _heal(self, cut: set[frozenset[NodeId]]) -> None:
        self._network.cut -= cut
        self._look_soon()

    def _look_soon(self) -> None:
        for log in dict.fromkeys(self._logs.values()):
            log.look_soon()

    # ------------------------------------------------------------ the end

    def _recover(self) -> None:
        """End all faults, and wait until all is answered and done."""
        self._is_healing = self._customers.is_closing = True
        self._log.ambush = self._vault.ambush = None
        self._note("all faults end")
        self._network.cut.clear()
        self._network.loss = self._log.trouble = 0.0
        self._network.delay, self._log.delay = 0.0005, 0.001
        for node_id, member in list(self._hosts.items()):
            if member.process.is_alive:
                member.process.resume()
            else:
                self._restart(node_id)
        self._look_soon()
        deadline = self.world.now + _PATIENCE
        while waits := self._waits_for():
            if self.world.now > deadline:
                raise Violation("liveness", f"after {_PATIENCE:g} s without faults: {waits}", time=self.world.now)
            look = self.world.now + _LOOK
            self.world.at(look, lambda: None)
            self._advance(lambda look=look: self.world.now >= look)  # type: ignore[misc]

    def _waits_for(self) -> str:
        """Return what has not ended yet."""
        if self._customers.at_work:
            waiting = [str(operation) for operation in self._operations.values() if operation.end is None]
            return f"{self._customers.at_work} customers wait: {waiting[-self._customers.at_work :]}"
        for member in self._hosts.values():
            if (locks := len(member.system.transactions.locks)) or member.system.in_flight:
                return f"{member.node_id} has {locks} locks and {member.system.in_flight} calls"
            begun, held = member.two_phase.machine.begun, member.two_phase.machine.held
            if begun or held:
                return f"{len(begun)} transactions with others have not ended, and {len(held)} actors wait for others"
            if member.replica.applied < (size := len(self._logs[member.node_id].entries)):
                return f"{member.node_id} has applied {member.replica.applied} of {size}"
        calls = self._witness.machine.due(10)
        return f"{len(calls)} recorded calls are to be made: {calls[0]}" if calls else ""

    def _check_end(self) -> None:
        for vault in (self._vault, self._till):
            if vault.contradictions or vault.prepared:
                problem = f"a database got contradictions or no end: {vault.contradictions}, {vault.prepared}"
                raise Violation("atomicity", problem, time=self.world.now)
        self._witness.check_end({"export": self._vault.content, "import": self._till.content})
        states = {node_id: _state_of(self._hosts[node_id]) for node_id in self._nodes}
        for node_id, state in states.items():
            if state != states[self._nodes[0]]:
                raise Violation("convergence", f"{node_id} and {self._nodes[0]} differ", time=self.world.now)


@cache
def _registry() -> ActorRegistry:
    """Return the actors of all nodes. To inspect a class takes longer than a call."""
    registry = ActorRegistry()
    registry.register(Account)
    return registry


def _state_of(member: Member) -> tuple[object, ...]:
    """Return the state of a node's replica in a form that can be compared."""
    records: RecordsMachine = member.machines[ACTORS]
    recent = records.state.recent
    rows = recent.records, recent.repeated, recent.results, recent.calls
    decisions = b"".join(member.machines[DECISIONS].snapshot())
    return (records.state.head, *rows, b"".join(member.machines[LiteKind.DIRECTORY].snapshot()), decisions)
