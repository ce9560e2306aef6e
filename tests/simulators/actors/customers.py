"""The customers of the simulated bank. They ask until they get an answer, as `OrbitClient` does."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from orbit_lite.actors import ActorSystem
from orbit_lite.actors.queries.query import Condition, Search
from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.actors.turns.scope import scope_of
from orbit_lite.errors import ConnectError, Executed, InvocationFailed, OrbitError, TransactionAborted, UniqueViolation
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest, NodeId, TransactionOperation
from orbit_lite.node.testing.simulation.member import Member, call_actor
from orbit_lite.node.testing.simulation.network import Network
from orbit_lite.testing.simulation.kernel.process import Process
from tests.simulators.actors.bank import BOOK, KINDS, Operation, draw_operation

#: Databases that take part in two-phase commit, one of the bank and one of the other cluster.
VAULT = AddressableReference.of("Vault", "main")
TILL = AddressableReference.of("Till", "main")

ANSWERED = 3  # kind of step

#: Seconds that a customer waits for an answer, before it asks again.
_PATIENCE = 8.0
#: Share of the looks after which a transaction does nothing for a while, and may lose its locks.
_HESITATION = 0.05


class Customers:
    """A simulated process in which the bank's customers make random operations.

    Args:
        operations: receives each operation, under its number.
        answered: is called with each operation that gets an answer.
        abroad: a node of another cluster, from which money comes, or None.
    """

    def __init__(
        self,
        network: Network[Member],
        nodes: Sequence[NodeId],
        operations: dict[int, Operation],
        answered: Callable[[Operation], None],
        abroad: NodeId | None,
        *,
        has_indexes: bool,
    ) -> None:
        self.process = Process(network.world, "customers")
        #: Set when the customers begin nothing new.
        self.is_closing = False
        self.at_work = 0
        self._network = network
        self._world = network.world
        self._nodes = nodes
        self._operations = operations
        self._answered = answered
        self._abroad = abroad
        self._kinds = KINDS | ({} if abroad is not None else {"import": 0}) | ({} if has_indexes else {"search": 0})
        self._random = self._world.stream("customers")

    def begin(self, count: int) -> None:
        """Start `count` tasks, each of which acts as one customer and sends random operations to the bank."""
        self.at_work = count
        for _ in range(count):
            self.process.spawn(self._work())

    async def _work(self) -> None:
        while not self.is_closing:
            await asyncio.sleep(self._random.expovariate(1 / 0.3))
            number = len(self._operations) + 1
            operation = self._operations[number] = draw_operation(number, self._random, self._kinds)
            operation.begin = self._world.now
            if self._world.trace is not None:
                self._world.note("client", f"asks for {operation}")
            await self._perform(operation)
            if operation.is_done or operation.seen:
                operation.end = self._world.now  # else the account did not say what happened
            self._world.step(ANSWERED, number, *operation.seen.values())
            if self._world.trace is not None:
                self._world.note("client", f"got {operation}: {operation.is_done} {operation.seen}")
            if operation.end is not None:
                self._answered(operation)
        self.at_work -= 1

    async def _perform(self, operation: Operation) -> None:
        """Send an operation to a random node, and retry at random nodes until it succeeds or the bank refuses it.

        A transfer from another cluster is not retried if its outcome is unknown.
        """
        ask, nodes = _ASK.get(operation.kind, _call), self._nodes
        if operation.kind == "import" and self._abroad is not None:
            nodes = [self._abroad]
        attempt = Attempt.FIRST
        while True:
            work = partial(ask, operation, attempt)
            try:
                result = await self._network.call(self, self._random.choice(nodes), work, timeout=_PATIENCE)
                operation.answered(result)
                return
            except (InvocationFailed, UniqueViolation) as error:
                operation.refused(error.message)
                return
            except OrbitError as error:
                if self._world.trace is not None:
                    self._world.note("client", f"{operation} failed: {error!r}, executed {error.executed.value}")
                if operation.kind == "import" and not isinstance(error, TransactionAborted | ConnectError):
                    return  # nobody knows, and a second try would be another transaction
                if error.executed is not Executed.NO:
                    attempt = Attempt.IF_DURABLE
            await asyncio.sleep(self._random.uniform(0.05, 0.5))


async def _call(operation: Operation, attempt: Attempt, member: Member) -> Any:
    """Call the method for this operation on its first account, and return the result."""
    first, *others = operation.accounts
    method, cents = operation.kind, operation.cents
    if method in ("credit", "debit"):
        method, cents = "move", operation.effects[first]
    arguments = [] if method == "look" else [operation.number, *others, cents]
    request = InvocationRequest(AddressableReference.of(BOOK, first), method, json.dumps(arguments))
    request = replace(request, call_id=f"any-customer-{operation.number}", attempt=attempt)
    return json.loads(await call_actor(member, request, 0, _PATIENCE))


async def _import(operation: Operation, _: Attempt, member: Member) -> None:
    """Move money from another cluster into an account, by a two-phase commit that the other cluster coordinates."""
    account = AddressableReference.of(BOOK, operation.accounts[0])
    steps = [
        TransactionOperation("1", TILL, "take", operation.number),
        TransactionOperation("2", account, "move", [operation.number, operation.cents]),
    ]
    await member.two_phase.commit(steps, timeout=_PATIENCE / 2)


async def _search(operation: Operation, _: Attempt, member: Member) -> list[int]:
    """Find the bank's accounts with a query on their indexed field `cents`.

    Return, for each account of `operation`, how many operations have changed it.
    """
    found = await member.system._query(Search(BOOK, [Condition("cents", "gte", json="0")]), timeout=_PATIENCE)
    lengths = {match.actor.key.value: len(json.loads(match.state)["entries"]) for match in found.matches}
    return [lengths.get(name, 0) for name in operation.accounts]


async def _transact(operation: Operation, _: Attempt, member: Member) -> Any:
    """Run a bank operation as a transaction on the node `member`, and return its result.

    A retry of a transfer uses the same transaction id. So if the transfer has committed, the retry gets its saved
    result.
    """
    system = member.system
    if operation.kind == "audit":
        return await system.run_transaction(_looking(system, operation), [], timeout=_PATIENCE)

    async def move() -> list[Any]:
        if operation.kind == "export":
            run = getattr(scope_of(system), "run", None)
            assert isinstance(run, LocalRun)  # for type checkers
            run.include(VAULT, "store", operation.number)
        effects = operation.effects
        accounts = sorted(effects, key=lambda _: random.random())  # so that transactions wait for each other
        lengths = {
            name: await system.ref(BOOK, name).invoke("move", operation.number, effects[name]) for name in accounts
        }
        return [lengths[name] for name in effects]

    return await system.run_transaction(move, [], id=f"order-{operation.number}", timeout=_PATIENCE)


def _looking(system: ActorSystem, operation: Operation) -> Callable[[], Awaitable[list[Any]]]:
    async def look() -> list[Any]:
        lengths = []
        for name in operation.accounts:
            lengths.append(await system.ref(BOOK, name).invoke("look"))
            if random.random() < _HESITATION:
                await asyncio.sleep(random.uniform(0.0, _PATIENCE / 2))
        return lengths

    return look


#: How to ask for operations that are more than the call of an account.
_ASK = {"transfer": _transact, "audit": _transact, "export": _transact, "import": _import, "search": _search}
