"""One run of a cluster whose actors are a bank, from a seed to a report."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from orbit_lite.actors import ActorRegistry
from orbit_lite.model import NodeId
from orbit_lite.node.testing.simulation.log import Log
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report
from orbit_lite.testing.simulation.kernel.world import Violation
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from orbit_lite.transactions.ports import Resource
from tests.simulators.actors.audience import Audience, LiveAccount
from tests.simulators.actors.bank import BOOK, Account, Operation
from tests.simulators.actors.cluster import FAULTS, TROUBLE, ClusterSimulation
from tests.simulators.actors.customers import TILL, VAULT, Customers
from tests.simulators.actors.indexed import IndexedAccount
from tests.simulators.actors.repeats import SHELF, EmptyShelf, Shop, Shoppers
from tests.simulators.actors.rules import Witness
from tests.simulators.actors.vault import Vault
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import full_plan

#: What may happen to the cluster, and how often each is drawn.
BANK_FAULTS = {**FAULTS, "ambush at the vault": 2}
#: Share of the runs with another cluster.
_ABROAD = 0.35
#: Share of the runs whose accounts have a collection and indexes.
_INDEXED = 0.5
#: Share of the runs with indexes that also have subscribers.
_LIVE = 0.5
#: Share of the runs with shops beside the bank.
_SHOPS = 0.4


def run_bank(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate a bank of durable actors for one seed, and return the report.

    Args:
        nodes: the number of nodes. None takes 3.
        config: only its `steps` and `clients` are used. The other settings are for the Raft simulator.
    """
    return BankSimulation(seed, nodes or 3, plan or full_plan(config), traced=traced).run()


class BankSimulation(ClusterSimulation):
    """Simulates a cluster whose actors are bank accounts, under random operations and faults. Call `run` once."""

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        super().__init__(seed, nodes, plan, traced=traced)
        self._operations: dict[int, Operation] = {}
        self._vault, self._till = Vault(self.world, "vault"), Vault(self.world, "till")
        self._has_indexes = self.world.stream("indexes").random() < _INDEXED
        self._witness = Witness(self.world, self._operations, has_indexes=self._has_indexes)
        self._is_live = self._has_indexes and self.world.stream("live").random() < _LIVE
        self._has_shops = self.world.stream("shops").random() < _SHOPS
        self._audience: Audience | None = None
        abroad = NodeId("abroad") if self._random.random() < _ABROAD else None
        if abroad is not None:
            self._logs[abroad] = Log(self.network, [abroad], lambda *_: None)
        self._customers = Customers(
            self.network, self.nodes, self._operations, self._answered, abroad, has_indexes=self._has_indexes
        )
        self._callers = self._customers

    def _answered(self, operation: Operation) -> None:
        try:
            self._witness.answered(operation)
        except Violation as violation:
            self.world.broken.append(violation)

    def _begin(self) -> None:
        super()._begin()
        self._customers.begin(self.plan.clients)
        if self._has_shops:
            Shoppers(self.network, self._customers, self.nodes)
        if self._is_live:
            self._audience = Audience(self.network, self._customers, self.nodes, self._witness.books)

    def _new_member(self, node_id: NodeId, **options: Any) -> Member:
        log = self._logs[node_id]
        registry = ActorRegistry()
        if (is_ours := log is self._log) and self._has_indexes:
            registry.register(LiveAccount if self._is_live else IndexedAccount, operations=self._operations)
        elif is_ours:
            registry.register(Account)
        if is_ours and self._has_shops:
            registry.register(Shop, world=self.world)
        ours: dict[str, Resource] = {VAULT.addressable_type: self._vault, SHELF.addressable_type: EmptyShelf()}
        return Member(
            node_id,
            registry=registry,
            resources=ours if is_ours else {TILL.addressable_type: self._till},
            placement={} if is_ours else {BOOK: self._random.choice(self.nodes)},
            partners=[other for other, theirs in self._logs.items() if theirs is not log],
            **options,
        )

    def _draw_actions(self) -> Iterable[Action]:
        return draw_weighted(self.world.stream("faults"), BANK_FAULTS, (0.5, 1.0, 2.0, 4.0), 1.0, TROUBLE)

    def _strike(self, kind: str, member: Member, seconds: float, how: float) -> None:
        if kind == "ambush at the vault":
            self._vault.ambush = lambda: self.kill(self._running(), seconds)
        else:
            super()._strike(kind, member, seconds, how)

    def _witness_entry(self, index: int, machine: str, data: bytes) -> None:
        self._witness.entry(index, machine, data)

    def _recover(self) -> None:
        self._customers.is_closing, self._vault.ambush = True, None
        super()._recover()

    def _open_work(self) -> str:
        if self._customers.at_work:
            waiting = [str(operation) for operation in self._operations.values() if operation.end is None]
            return f"{self._customers.at_work} customers wait: {waiting[-self._customers.at_work :]}"
        return "" if self._audience is None else self._audience.behind()

    def _check_results(self) -> None:
        for vault in (self._vault, self._till):
            if vault.contradictions or vault.prepared:
                problem = f"a database got contradictions or no end: {vault.contradictions}, {vault.prepared}"
                raise Violation("atomicity", problem, time=self.world.now)
        self._witness.check_end({"export": self._vault.content, "import": self._till.content})

    def _count_calls(self) -> int:
        return len(self._operations)
