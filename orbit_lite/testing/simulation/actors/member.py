"""One node of a simulated cluster: the parts that a real node has between its network and its log.

`Cluster` and `OrbitNode` connect the same parts in the same way.
"""

from __future__ import annotations

import contextvars
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from orbit_lite.actors import ActorRegistry, ActorSystem
from orbit_lite.actors.transactions.coordinator import State
from orbit_lite.directory import Placement, ReplicatedDirectory
from orbit_lite.directory.replicated._home_watch import HomeWatch
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.durable._deliveries import Deliveries
from orbit_lite.durable._machine import ACTORS, RecordsMachine
from orbit_lite.errors import OrbitError, from_description
from orbit_lite.model import (
    AddressableReference,
    Attempt,
    Change,
    InvocationRequest,
    JsonText,
    LiteKind,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    NodeStatus,
    Outcome,
    Sink,
    Trail,
    TransactionContext,
    TransactionMessage,
    TransactionOperation,
)
from orbit_lite.services.actors.service import for_caller
from orbit_lite.testing.simulation.actors.log import Log, Replica
from orbit_lite.testing.simulation.actors.network import Carried, Host, Network
from orbit_lite.testing.simulation.process import Process
from orbit_lite.two_phase._conductor import CommitOwn
from orbit_lite.two_phase._driver import TwoPhaseCommit
from orbit_lite.two_phase._holds import ActorResource, HoldingJournal
from orbit_lite.two_phase._ledger import DECISIONS
from orbit_lite.two_phase._machine import DecisionMachine
from orbit_lite.two_phase._ports import Resource

__all__ = ["Member", "call_actor", "stream_actor"]

_Result = TypeVar("_Result")

#: Seconds. Short, so that actors move often.
LEASE, TICK, GRACE = 2.0, 1.0, 0.2
#: Seconds that a node may take to answer a question, and to take a message, as in `services`.
_PATIENCE, _REQUEST_TIMEOUT = 2.0, 30.0


async def call_actor(member: Member, request: InvocationRequest, attempts: int, timeout: float) -> JsonText:
    """Serve an actor's call as `ActorsService` does."""
    try:
        return await member.system.handle(request, source=None, attempts=attempts, timeout=timeout)
    except OrbitError as error:
        raise for_caller(error)  # noqa: B904  # it is the same error


def stream_actor(
    network: Network[Member], source: Host, node_id: NodeId, request: InvocationRequest, timeout: float
) -> AsyncGenerator[JsonText, None]:
    """Call a streaming method through a node, and yield its values."""

    async def serve(member: Member, sink: Sink, attempts: int = 0) -> JsonText:
        async def forward(home: NodeId, attempts: int, left: float) -> JsonText:
            values = network.stream(member, home, partial(serve, attempts=attempts), timeout=left)
            async with aclosing(values):
                async for value in values:
                    await sink(value)
            return ""

        try:
            return await member.system.handle(
                request, source=None, attempts=attempts, timeout=timeout, pass_on=forward, sink=sink
            )
        except OrbitError as error:
            raise for_caller(error)  # noqa: B904  # it is the same error

    return network.stream(source, node_id, serve, timeout=timeout)


class Calls:
    """The way from one node to all others: for actors, transactions and two-phase commit."""

    def __init__(self, member: Member, network: Network[Member]) -> None:
        self._member = member
        self._network = network

    async def _ask(self, node_id: NodeId, work: Callable[[Member], Awaitable[_Result]], timeout: float) -> _Result:
        return await self._network.call(self._member, node_id, work, timeout=timeout)

    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        """See OtherNodes."""
        limit = _REQUEST_TIMEOUT if timeout is None else timeout
        return await self._ask(node_id, lambda member: call_actor(member, request, attempts, limit), limit)

    def stream(self, node_id: NodeId, request: InvocationRequest, *, timeout: float) -> AsyncGenerator[JsonText, None]:
        """See OtherNodes."""
        return stream_actor(self._network, self._member, node_id, request, timeout)

    async def take_part(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int, timeout: float
    ) -> JsonText:
        """See OtherCoordinators."""
        sent = replace(request, attempt=Attempt.FIRST)  # the wire has no more

        async def work(member: Member) -> JsonText:
            return await member.system.handle(sent, source=None, attempts=attempts, timeout=timeout)

        return await self._ask(node_id, work, timeout)

    async def join(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        """See OtherCoordinators."""
        context = request.transaction
        assert context is not None  # noqa: S101  # for type checkers
        limit = _REQUEST_TIMEOUT if timeout is None else timeout
        return await self._ask(
            context.coordinator,
            lambda member: member.system.transactions.find(context).call(request, timeout=limit),
            limit,
        )

    async def nest(self, attempt: TransactionContext, transaction: str, result: str | None) -> Outcome:
        """See OtherCoordinators."""
        return await self._ask(
            attempt.coordinator,
            lambda member: member.system.transactions.find(attempt).nest(transaction, result),
            _REQUEST_TIMEOUT,
        )

    async def ask(self, attempt: TransactionContext, *, wound: bool) -> State | None:
        """See OtherCoordinators."""

        async def answer(member: Member) -> State | None:
            return member.system.transactions.answer(attempt, wound=wound)

        return await self._ask(attempt.coordinator, answer, _PATIENCE)

    async def roll_back(self, home: NodeId, attempt: TransactionContext) -> bool:
        """See OtherCoordinators."""

        async def release(member: Member) -> bool:
            return member.system.transactions.release(attempt)

        return await self._ask(home, release, _PATIENCE)

    async def finish(self, home: NodeId, attempt: TransactionContext, changes: Sequence[Change]) -> None:
        """See OtherCoordinators."""

        async def finish(member: Member) -> None:
            member.system.transactions.finish(attempt, changes)

        await self._ask(home, finish, _PATIENCE)

    async def follow(self, node_id: NodeId, call_id: str, trail: Trail) -> Trail | None:
        """See OtherTrails."""
        return await self._ask(node_id, lambda member: member.system.deadlocks.follow(call_id, trail), _PATIENCE)

    async def follow_transaction(self, transaction: TransactionContext, trail: Trail) -> Trail | None:
        """See OtherTrails."""
        return await self._ask(
            transaction.coordinator,
            lambda member: member.system.deadlocks.follow_transaction(transaction, trail),
            _PATIENCE,
        )

    async def send_message(
        self, target: AddressableReference, message: TransactionMessage, *, node: NodeId | None = None
    ) -> None:
        """See TransactionSender."""
        home = await self._member.directory.resolve_addressable(target) if node is None else node
        sender = self._member.node_id

        async def take(member: Member) -> str:
            try:
                await member.two_phase.handle(target, message, sender=sender)
            except OrbitError as error:
                return error.description
            return ""

        if refusal := await self._ask(home, take, _REQUEST_TIMEOUT):
            raise from_description(refusal, peer=str(home))

    def forget(self, node_id: NodeId) -> None:
        """Do nothing: calls to a dead node fail by themselves."""


class Member:
    """A running node; a restart makes a new one. replayed: entries that its store holds already.

    resources: take part in two-phase commit, by name.
    """

    def __init__(
        self,
        node_id: NodeId,
        network: Network[Member],
        log: Log,
        *,
        incarnation: int,
        replayed: int,
        registry: ActorRegistry,
        resources: Mapping[str, Resource],
        placement: Mapping[str, NodeId],
    ) -> None:
        self.node_id = node_id
        self.process = Process(network.world)
        self.serving: dict[Carried[Any, Any], None] = {}
        machine, directory, decisions = RecordsMachine(), DirectoryMachine(), DecisionMachine()
        self.machines: dict[str, Any] = {LiteKind.DIRECTORY: directory, ACTORS: machine, DECISIONS: decisions}
        self.replica = Replica(log, node_id, self.process, self.machines)
        self.replica.catch_up(replayed, log.term)
        self.calls = Calls(self, network)
        self._registry = registry
        self._incarnation = incarnation
        self._resources = resources
        self._placement = placement
        self.process.post(self._begin)

    def _begin(self) -> None:
        self.process.loop.create_task(self._start(), name="start", context=contextvars.Context())

    def move_actors(self) -> None:
        """Give up all actors, as rebalancing gives up some."""

        async def move() -> None:
            for name in self._registry.types if hasattr(self, "system") else ():
                await self.system.move(await self.system.references(name))

        self.process.loop.create_task(move(), name="move actors", context=contextvars.Context())

    async def _start(self) -> None:
        node_id, replica, machines = self.node_id, self.replica, self.machines
        machine, decisions, directory = machines[ACTORS], machines[DECISIONS], machines[LiteKind.DIRECTORY]
        records = HoldingJournal(
            replica,
            machine,
            name=f"{node_id}/{self._incarnation}",
            clock=lambda: directory.now_ms,
            now=lambda: int(time.time() * 1000),
            read=replica.read,
            is_in_doubt=decisions.is_in_doubt,
        )
        self.directory = ReplicatedDirectory(
            replica,
            directory,
            lease_duration=LEASE,
            tick_interval=TICK,
            placement=Placement(self._placement),
            grace=GRACE,
        )
        system = ActorSystem(
            node_id,
            registry=self._registry,
            invoker=self.calls,
            directory=self.directory,
            records=records,
            coordinators=self.calls,
        )

        def take_part(actor: AddressableReference) -> Resource | None:
            hosts = self.directory.hosts_of(actor.addressable_type)
            return ActorResource(actor, system, records) if hosts else None

        self.two_phase = TwoPhaseCommit(
            node_id, replica, decisions, self.calls, is_alive=self._is_alive, actors=take_part, records=records
        )
        for name, resource in self._resources.items():
            self.two_phase.add(name, resource)

        async def commit_outside(operations: Sequence[TransactionOperation], own: CommitOwn) -> None:
            await self.two_phase.commit(operations, own=own)

        system.transactions.commit_outside = commit_outside
        self.two_phase.start()
        capabilities = NodeCapabilities(self._registry.types)
        info = NodeInfo(node_id, str(node_id), 1, capabilities, NodeStatus.ACTIVE)
        await self.directory.start(info, incarnation=self._incarnation)
        self.homes = HomeWatch(self.directory, system, self.calls.forget)
        self.homes.start()
        await system.start()
        self.deliveries = Deliveries(records, machine, leads=replica.is_leader)
        self.deliveries.start(system)
        self.system = system

    def _is_alive(self, node_id: NodeId) -> bool:
        return any(view.node.id == node_id and view.is_active for view in self.directory.members())

    def kill(self) -> None:
        """End the process. Callers that wait for its answers learn that it is gone."""
        self.process.kill()
        for call in self.serving:
            call.lose()
