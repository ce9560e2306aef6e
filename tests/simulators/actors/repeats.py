"""Shops beside the simulated bank, which check what may run again, and what may do nothing.

The rule "own keys" says that the methods of two actors with one idempotency key do not share the results of their
calls.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

from orbit_lite.actors import ActorContext, actor
from orbit_lite.actors.call import current_call
from orbit_lite.actors.proxy import proxy_to
from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.actors.turns.scope import Scope, scope_of
from orbit_lite.errors import IdempotencyKeyReused, NetworkError, OrbitError, TransactionAborted
from orbit_lite.model import AddressableReference, NodeId, TransactionOperation
from orbit_lite.model.messages import PREPARE
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.node.testing.simulation.network import Network
from orbit_lite.testing.simulation.kernel.world import Violation, World
from tests.simulators.actors.customers import Customers

#: A resource that always refuses.
SHELF = AddressableReference.of("Shelf", "main")

_SHOPS = ("north", "south", "west")
#: The shop whose till counts the tickets of the others.
_TICKETS = "tickets"
_SHOPPERS = 3
#: Seconds that a shopper waits for an answer.
_PATIENCE = 4.0
_DECLINED = "the card was declined"


class EmptyShelf:
    """A resource of a two-phase commit that refuses by its result. See `Resource`."""

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> bool:
        """Refuse."""
        return False

    async def commit(self, transaction: str) -> None:
        """Do nothing."""

    async def abort(self, transaction: str) -> None:
        """Do nothing."""


def _report(world: World, rule: str, problem: str) -> None:
    world.broken.append(Violation(rule, problem, time=world.now))


@dataclass
class Till:
    """The state of a shop."""

    cents: int = 0


@actor("Shop", errors=[NetworkError])
class Shop:
    """An actor whose methods report if they run again in a way that the outside world would notice."""

    state: Till
    context: ActorContext

    def __init__(self, world: World) -> None:
        self._world = world
        self._charged: list[object] = []

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def check_out(self, other: str) -> None:
        """Charge a card, and then pay another shop in a transaction."""
        if (call := current_call.get()) in self._charged:
            _report(self._world, "repetition", f"{call} has run again, although no node has failed")
        self._charged = [*self._charged[-20:], call]
        await self.context.transact(self.pay, other)

    async def pay(self, other: str) -> None:
        self.state.cents -= 1
        await asyncio.sleep(0.05)
        await self.context.actor(Shop, other).add(1)

    async def pay_or_refund(self, other: str) -> None:
        try:
            await self.pay(other)
        except (TransactionAborted, NetworkError) as error:
            if error.retryable:
                _report(self._world, "repetition", f"a method that will run again has handled {error!r}")
            raise

    async def pay_and_ignore(self, other: str) -> None:
        """Pay another shop, and look only for the errors that a program expects."""
        [error] = await asyncio.gather(self.pay(other), return_exceptions=True)
        if isinstance(error, Exception | asyncio.CancelledError):
            raise error

    async def draw_ticket(self) -> int:
        """Return a number that no other call gets."""
        return await self.context.actor(Shop, _TICKETS).add(1)

    async def decline(self) -> None:
        raise NetworkError(_DECLINED, retryable=True)


class Shoppers:
    """Customers who ask the shops for things whose answer is known, and report any other answer."""

    def __init__(self, network: Network[Member], customers: Customers, nodes: Sequence[NodeId]) -> None:
        self._network = network
        self._world = network.world
        self._customers = customers
        self._nodes = nodes
        self._random = self._world.stream("shoppers")
        self._numbers = itertools.count()
        customers.at_work += _SHOPPERS
        for _ in range(_SHOPPERS):
            customers.process.spawn(self._work())

    async def _work(self) -> None:
        errands = (
            self._check_out,
            self._pay,
            self._audit,
            self._decline,
            self._reuse_id,
            self._enlist,
            self._share_key,
        )
        while not self._customers.is_closing:
            await asyncio.sleep(self._random.expovariate(1 / 0.2))
            [errand] = self._random.choices(errands, (4, 4, 1, 1, 2, 1, 2))
            with suppress(OrbitError):
                await errand(*self._random.sample(_SHOPS, 2))
        self._customers.at_work -= 1

    async def _at_a_node(self, work: Callable[[Member], Awaitable[Any]]) -> Any:
        return await self._network.call(self._customers, self._random.choice(self._nodes), work, timeout=_PATIENCE)

    async def _transact(self, function: Callable[..., Awaitable[Any]], *args: object, id: str | None = None) -> Any:
        """Run `function(member, *args)` as a transaction on a random node."""
        return await self._at_a_node(
            lambda member: member.system.run_transaction(function, (member, *args), id=id, timeout=_PATIENCE / 2)
        )

    async def _check_out(self, one: str, other: str) -> None:
        await self._at_a_node(lambda member: _shop(member, one).check_out(other))

    async def _pay(self, one: str, other: str) -> None:
        await self._transact(_call, one, self._random.choice(("pay_or_refund", "pay_and_ignore")), other)

    async def _audit(self, *_: str) -> None:
        async def total(member: Member) -> int:
            return sum([await _shop(member, name).add(0) for name in _SHOPS])

        if cents := await self._transact(total):
            _report(self._world, "money", f"the shops have {cents} cents together")

    async def _decline(self, one: str, _: str) -> None:
        try:
            await self._transact(_call, one, "decline")
        except TransactionAborted as error:
            if _DECLINED in error.message:
                _report(self._world, "repetition", f"an actor's listed error was not its answer: {error}")

    async def _reuse_id(self, one: str, other: str) -> None:
        """Use an id of a transaction, or an idempotency key: once, for the same work again, and for other work."""
        id = f"receipt-{next(self._numbers)}"

        async def in_transaction(is_other: bool) -> None:
            await self._transact(_call, *((other, "pay", one) if is_other else (one, "pay", other)), id=id)

        async def with_key(is_other: bool) -> None:
            await self._at_a_node(lambda member: _shop(member, _SHOPS[0], id).add(int(is_other)))

        use = self._random.choice((in_transaction, with_key))
        await use(False)
        try:
            await use(False)
        except IdempotencyKeyReused as error:
            _report(self._world, "refusal", f"a true repeat was refused: {error}")
        await use(True)
        _report(self._world, "refusal", f"other work under the used id {id} has succeeded")

    async def _share_key(self, one: str, other: str) -> None:
        """Use one idempotency key at two shops, and repeat the first call."""
        key = f"request-{next(self._numbers)}"

        async def draw(name: str) -> int:
            return cast(int, await self._at_a_node(lambda member: _shop(member, name, key).draw_ticket()))

        ticket = await draw(one)
        if await draw(other) == ticket:
            _report(self._world, "own keys", f"{one} and {other} have both drawn the ticket {ticket} under {key}")
        if (again := await draw(one)) != ticket:
            _report(self._world, "once", f"{one} has drawn the tickets {ticket} and {again} under {key}")

    async def _enlist(self, one: str, other: str) -> None:
        async def buy(member: Member) -> None:
            cast(LocalRun, cast(Scope, scope_of(member.system)).run).include(SHELF, "take", None)

        async def prepare(member: Member) -> None:
            await member.system.invoke(AddressableReference.of("Shop", one), PREPARE, ["any", [["pay", [other]]]])

        work = self._random.choice((partial(self._transact, buy), partial(self._at_a_node, prepare)))
        await work()
        _report(self._world, "refusal", "a participant of a two-phase commit that must refuse has not refused")


def _shop(member: Member, name: str, idempotency_key: str = "") -> Shop:
    return cast(Shop, proxy_to(Shop, name, member.system, _PATIENCE, idempotency_key))


async def _call(member: Member, name: str, method: str, *args: object) -> None:
    await getattr(_shop(member, name), method)(*args)
