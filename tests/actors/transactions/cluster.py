"""A cluster of actor systems in one event loop: they share a log, and call each other through a slow network."""

from __future__ import annotations

import asyncio
import contextvars
import copy
import random
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import ExitStack
from typing import Any, TypeVar

from orbit_lite.actors import ActorConfig, ActorSystem
from orbit_lite.actors.transactions.coordinator import State
from orbit_lite.directory import Placement
from orbit_lite.errors import CommitRefused, ConnectError, OrbitError
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId, Outcome
from orbit_lite.model.participation import Trail, TransactionContext
from orbit_lite.model.records import Change, ChangeSet, Life, TransactionEnd
from orbit_lite.testing.simulation.kernel.process import repeatable
from tests.helpers.systems import FixedHomes, make_system

_Result = TypeVar("_Result")


class Log:
    """The replicated log and its records, as all nodes apply them. pause: returns the seconds that an entry takes."""

    def __init__(self, pause: Callable[[], float]) -> None:
        self.pause = pause
        self.index = 0
        self.rows: dict[AddressableReference, tuple[int, int, bytes | None]] = {}
        self.ends: dict[str, TransactionEnd | Outcome] = {}
        self.listeners: list[Callable[[TransactionEnd], None]] = []
        self._free_at = 0.0

    async def append(self, apply: Callable[[], _Result]) -> _Result:
        """Apply an entry after all that were appended before."""
        loop = asyncio.get_running_loop()
        self._free_at = max(self._free_at, loop.time()) + self.pause()
        done: asyncio.Future[_Result] = loop.create_future()
        loop.call_at(self._free_at, self._apply, apply, done)
        return await asyncio.shield(done)

    def _apply(self, apply: Callable[[], _Result], done: asyncio.Future[_Result]) -> None:
        self.index += 1
        try:
            done.set_result(apply())
        except OrbitError as error:
            done.set_exception(error)
            done.exception()

    def claim(self, actor: AddressableReference) -> Life:
        _, version, state = self.rows.get(actor, (0, 0, None))
        self.rows[actor] = self.index, version, state
        return Life(self.index, version, state)

    def commit(self, changes: ChangeSet) -> None:
        name = changes.transaction
        end = self.ends.get(name)
        if isinstance(end, Outcome):
            raise CommitRefused(f"{name} has committed before")
        if end is not None and changes.begun < end.index:
            raise CommitRefused(f"{name} was aborted")
        for change in changes.changes:
            if self.rows[change.actor][:2] != (change.epoch, change.read):
                raise CommitRefused(f"{change.actor} has changed")
        for change in changes.changes:
            if change.version != change.read:
                self.rows[change.actor] = change.epoch, change.version, change.state
        if name:
            self.ends[name] = Outcome(is_committed=True, result=changes.result)
            self._tell(TransactionEnd(name, self.index, changes.changes))

    def settle(self, transaction: str) -> Outcome:
        end = self.ends.get(transaction)
        if isinstance(end, Outcome):
            return end
        end = self.ends[transaction] = TransactionEnd(transaction, self.index)
        self._tell(end)
        return Outcome(is_committed=False)

    def _tell(self, end: TransactionEnd) -> None:
        for listener in self.listeners:
            listener(end)


class NodeRecords:
    """The Records of one node."""

    reports_commits = True

    def __init__(self, cluster: Cluster, me: NodeId) -> None:
        self._cluster = cluster
        self._log = cluster.log
        self._me = me

    async def _append(self, apply: Callable[[], _Result]) -> _Result:
        await self._cluster.hang_if_dead(self._me)
        result = await self._log.append(apply)
        await self._cluster.hang_if_dead(self._me)
        return result

    @property
    def index(self) -> int:
        return self._log.index

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        return self._log.rows[actor][0] == epoch

    def now(self) -> int:
        return 0

    async def recorded(self, actor: AddressableReference) -> tuple[()]:
        return ()

    def on_transaction(self, listener: Callable[[TransactionEnd], None], wanted: object) -> None:
        self._log.listeners.append(listener)

    async def claim(self, actor: AddressableReference) -> Life:
        return await self._append(lambda: self._log.claim(actor))

    def commit(self, changes: ChangeSet) -> asyncio.Task[None]:
        return asyncio.get_running_loop().create_task(
            self._append(lambda: self._log.commit(changes)), context=contextvars.Context()
        )

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        return None

    async def begin(self, transaction: str, first: int | None = None) -> Outcome | int:
        return await self.recall(transaction) or self.index

    async def recall(self, transaction: str) -> Outcome | None:
        end = self._log.ends.get(transaction)
        return end if isinstance(end, Outcome) else None

    async def settle(self, transaction: str, *, is_final: bool = False) -> Outcome:
        return await self._append(lambda: self._log.settle(transaction))


class Homes(FixedHomes):
    """The directory of one node: each actor lives where its name hashes to.

    nodes: those that host actors. lease: None while the node may not run its actors.
    """

    def __init__(self, me: NodeId, nodes: list[NodeId]) -> None:
        super().__init__(me)
        self._nodes = nodes
        self._placement = Placement()
        self.lease: int | None = 1

    def permit(self) -> int | None:
        return self.lease

    def home_of(self, reference: AddressableReference) -> NodeId:
        home = self._placement.place(reference, self._nodes)
        assert home is not None
        return home


class Network:
    """Carries the calls of one node; each runs in a task of its own, which ends when its caller leaves."""

    def __init__(self, cluster: Cluster, me: NodeId) -> None:
        self._cluster = cluster
        self._me = me

    async def _carry(self, node_id: NodeId, work: Callable[[ActorSystem], Coroutine[Any, Any, _Result]]) -> _Result:
        cluster = self._cluster
        await cluster.hang_if_dead(self._me)
        await asyncio.sleep(cluster.latency())
        if node_id in cluster.dead:
            cluster.refused += 1
            raise ConnectError(f"{node_id} is dead")
        there = asyncio.get_running_loop().create_task(work(cluster.systems[node_id]), context=contextvars.Context())
        try:
            result = await there
        except asyncio.CancelledError:
            there.cancel()
            raise
        except OrbitError as error:
            await asyncio.sleep(cluster.latency())
            raise copy.copy(error) from None
        await asyncio.sleep(cluster.latency())
        await cluster.hang_if_dead(self._me)
        return result

    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        return await self._carry(
            node_id, lambda system: system.handle(request, source=None, attempts=attempts, timeout=timeout)
        )

    async def take_part(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int, timeout: float
    ) -> JsonText:
        return await self.invoke(node_id, request, attempts=attempts, timeout=timeout)

    def stream(self, *_: object, **__: object) -> AsyncGenerator[JsonText, None]:
        raise NotImplementedError

    async def join(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        assert request.transaction is not None
        context = request.transaction
        return await self._carry(
            context.coordinator, lambda system: system.transactions.find(context).call(request, timeout=timeout)
        )

    async def ask(self, attempt: TransactionContext, *, wound: bool) -> State | None:
        async def answer(system: ActorSystem) -> State | None:
            return system.transactions.answer(attempt, wound=wound)

        return await self._carry(attempt.coordinator, answer)

    async def finish(self, home: NodeId, attempt: TransactionContext, changes: Sequence[Change]) -> None:
        async def finish(system: ActorSystem) -> None:
            system.transactions.finish(attempt, changes)

        await self._carry(home, finish)

    async def follow(self, node_id: NodeId, call_id: str, trail: Trail) -> Trail | None:
        return await self._carry(node_id, lambda system: system.deadlocks.follow(call_id, trail))

    async def follow_transaction(self, transaction: TransactionContext, trail: Trail) -> Trail | None:
        return await self._carry(
            transaction.coordinator, lambda system: system.deadlocks.follow_transaction(transaction, trail)
        )

    async def roll_back(self, home: NodeId, attempt: TransactionContext) -> bool:
        async def release(system: ActorSystem) -> bool:
            return system.transactions.release(attempt)

        return await self._carry(home, release)


class Cluster:
    """The nodes, by id. log: shared. seed: of all that is random. entry, message: mean seconds that each takes.

    client: the last node, which hosts no actors. dead: nodes that neither send nor answer. options: of each system.
    """

    def __init__(
        self,
        *classes: type,
        nodes: int = 3,
        seed: int = 0,
        entry: float = 0.002,
        message: float = 0.001,
        **options: Any,
    ) -> None:
        self.seed = seed
        self._loop = asyncio.get_running_loop()
        self._chance = ExitStack()
        self._chance.enter_context(repeatable(self))  # the library draws pauses and ids, and reads the time of day
        self._options = options
        self.random = random.Random(seed)
        self.log = Log(lambda: self.random.uniform(0, 2 * entry))
        self._message = message
        self.dead: set[NodeId] = set()
        self.refused = 0  # messages to dead nodes
        self._hanging: set[asyncio.Future[None]] = set()
        self.ids = [NodeId(f"node-{number}") for number in range(nodes)]
        self.client = NodeId("client")
        self._classes = classes
        self.homes = {node_id: Homes(node_id, self.ids) for node_id in (*self.ids, self.client)}
        self.systems = {node_id: self._begin(node_id) for node_id in (*self.ids, self.client)}

    @property
    def now(self) -> float:
        return self._loop.time()

    def _begin(self, node_id: NodeId) -> ActorSystem:
        network = Network(self, node_id)
        return make_system(
            *self._classes if node_id != self.client else (),
            node_id=node_id,
            invoker=network,
            directory=self.homes[node_id],
            records=NodeRecords(self, node_id),
            coordinators=network,
            config=ActorConfig(invocation_timeout=30.0),
            **self._options,
        )

    async def restart(self, node_id: NodeId) -> None:
        """End a node and start it anew, without what it had in memory."""
        await self.systems[node_id].close()
        self.systems[node_id] = self._begin(node_id)

    def latency(self) -> float:
        return self.random.uniform(0, 2 * self._message)

    async def hang_if_dead(self, node_id: NodeId) -> None:
        """Never return to a node that is dead."""
        if node_id in self.dead:
            hanging: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._hanging.add(hanging)
            await hanging

    @property
    def any(self) -> ActorSystem:
        return self.systems[self.random.choice(self.ids)]

    def home_of(self, addressable_type: str, key: str) -> ActorSystem:
        reference = AddressableReference.of(addressable_type, key)
        return self.systems[Homes(self.ids[0], self.ids).home_of(reference)]

    @property
    def locked(self) -> int:
        """Actors that are locked now."""
        return sum(len(system.transactions.locks) for system in self.systems.values())

    async def close(self) -> None:
        for hanging in self._hanging:
            hanging.cancel()
        self.dead.clear()
        with self._chance:
            for system in self.systems.values():
                await system.close()
