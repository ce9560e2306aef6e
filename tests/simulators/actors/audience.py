"""Subscribers of the simulated bank, which check their updates against the accounts' committed entries."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from functools import partial

from orbit_lite.actors import actor, read_only
from orbit_lite.actors.model.updates import Kind, Topic, Update
from orbit_lite.actors.subscriptions.events import number_of
from orbit_lite.actors.subscriptions.relays import Relays
from orbit_lite.actors.subscriptions.subscription import follow, is_passing
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node.testing.simulation.member import Member, subscribe_at_any
from orbit_lite.node.testing.simulation.network import Host, Network
from orbit_lite.testing.simulation.kernel.world import Violation
from tests.simulators.actors.bank import ACCOUNTS, BOOK
from tests.simulators.actors.indexed import IndexedAccount

#: Seconds within which the subscribers come.
_ARRIVAL = 8.0


@actor(BOOK)
class LiveAccount(IndexedAccount):
    """An account of the simulated bank that publishes each operation's number as an event for its subscribers."""

    async def move(self, number: int, cents: int) -> int:
        self.context.publish(number)  # first, so that each refusal must take it back
        return await super().move(number, cents)

    @read_only
    async def length(self) -> int:
        return len(self.state.entries)


class Audience:
    """Runs three subscribers for each account of the simulated bank, and checks the updates that they get.

    Two subscribers follow the account's events. The third watches the account's method `length`, which returns the
    number of operations that have changed the account.

    Args:
        books: the committed operations of each account; see `Witness.books`.
    """

    def __init__(
        self,
        network: Network[Member],
        host: Host,
        nodes: Sequence[NodeId],
        books: Mapping[str, list[tuple[int, float]]],
    ) -> None:
        self._world = network.world
        self._random = self._world.stream("audience")
        chosen = iter(lambda: self._random.choice(nodes), None)
        self._subscribe = partial(subscribe_at_any, network, host, chosen, Relays())
        self._books = books
        #: By account, method and number, how many entries a subscriber has seen; -1: nothing yet.
        self._seen = {
            (name, method, number): -1 if method else 0
            for name in ACCOUNTS
            for number, method in enumerate(["", "", "length"])
        }
        self._tasks = [host.process.spawn(self._listen(*subscriber)) for subscriber in self._seen]

    def behind(self) -> str:
        """Describe a subscriber that has not yet seen all committed operations of its account; "" if there is none."""
        for (name, method, _), seen in self._seen.items():
            if seen < len(self._books[name]):
                return f"a subscriber of {name} {method} has seen {seen} of {len(self._books[name])} entries"
        return ""

    async def _listen(self, name: str, method: str, number: int) -> None:
        await asyncio.sleep(self._random.uniform(0.0, _ARRIVAL) * self._random.randint(0, 1))
        problem = await self._find_problem(name, method, number)
        problem = f"a subscriber of {name} {method} {problem}; the book has {[one for one, _ in self._books[name]]}"
        self._world.broken.append(Violation("subscriptions", problem, time=self._world.now))

    async def _find_problem(self, name: str, method: str, number: int) -> str:
        topic, has_begun = Topic(AddressableReference.of(BOOK, name), method), False
        problem = ""

        def take_one(updates: Sequence[Update]) -> int:
            """Check `updates[0]`, and store what is wrong with it in `problem`.

            Return the number of updates consumed. That is 1 while no problem is found, and 0 afterwards, which makes
            the caller stop reading.
            """
            nonlocal problem
            problem = problem or self._check(name, method, number, updates[0])
            return 0 if problem else 1

        while True:
            try:
                async with aclosing(follow(self._subscribe, topic, is_patient=True, outlet=take_one)) as batches:
                    async for updates in batches:
                        has_begun = True
                        for update in updates:
                            if problem := problem or self._check(name, method, number, update):
                                return problem
            except OrbitError as error:
                if has_begun or not is_passing(error):
                    return f"ended with {error!r}"

    def _check(self, name: str, method: str, number: int, update: Update) -> str:
        """Record an update that a subscriber got. Return what is wrong with the update, or ""."""
        if update.kind is Kind.BEGIN:
            return ""
        book, before, value = self._books[name], self._seen[name, method, number], int(update.text)
        seen = self._seen[name, method, number] = value if method else before + 1
        if self._world.trace is not None:
            self._world.note("client", f"a subscriber of {name} {method} got {value} at {update.cursor}")
        is_right = before < seen <= len(book) and number_of(update.cursor) == seen
        if is_right and (method or book[seen - 1][0] == value):
            return ""
        return f"got {value} at {update.cursor} after {before} entries"
