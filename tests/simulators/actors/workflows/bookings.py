"""The two rules for code that runs again, checked on scheduled calls and steps that book payments."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final
from zlib import crc32

from orbit_lite import ActorContext, actor
from orbit_lite.actors.store.layers import StoredCall
from orbit_lite.actors.turns.argument_digests import OTHER_ARGUMENTS
from orbit_lite.errors import OrbitError
from orbit_lite.model.stops import STOPPED
from orbit_lite.testing.simulation.kernel.world import Violation
from tests.simulators.actors.workflows.model import Model, Refusal

#: How a scheduled call books: after its failures, before them, through a callee, or each payment in a transaction.
_WAYS: Final = ("last", "first", "callee", "transaction")
_PAYMENTS: Final = 3
#: Seconds after each payment, in which a fault can cut the code off.
_PAUSE: Final = 2.0


class Bookings:
    """What the work of each name has done, and the checks on that."""

    def __init__(self, model: Model) -> None:
        self.model = model
        #: The names of the scheduled calls that have begun, have made a request, and have reached their end.
        self.begun: set[str] = set()
        self.requested: set[str] = set()
        self.finished: set[str] = set()
        #: The names of the calls that were parked with a stop. An operator's retry then repeats their changes.
        self.stopped: set[str] = set()

    def note_parked(self, calls: Iterable[StoredCall]) -> None:
        """Check the calls that the log has parked."""
        for _, call in calls:
            if STOPPED in call.problem and call.name not in self.stopped:
                self.stopped.add(call.name)
                self.model.cover("scheduled call stopped", has_occurred=True)
                if call.name not in self.requested:
                    self.model.fail("retries", f"{call.name} is not retried, although it has called no actor")

    def check_end(self) -> None:
        """Raise Violation unless each scheduled call has reached its end, by itself or by an operator's retry."""
        dropped = sorted(self.begun - self.finished)
        if dropped:
            raise Violation("reruns", f"the rest of {dropped[0]} was dropped")

    async def pay(self, context: ActorContext, name: str, *, in_transactions: bool = False) -> None:
        """Book the payments. The work of every other name passes a number that differs in each run, like a time."""
        till = context.actor(Till, name)
        for payment in range(_PAYMENTS):
            nonce = self.model.new_number() if crc32(name.encode()) & 1 else 0
            self.requested.add(name)
            try:
                booking = payment, nonce
                booked = await (context.transact(till.book, *booking) if in_transactions else till.book(*booking))
            except OrbitError as error:
                self.model.cover("other arguments refused", OTHER_ARGUMENTS in error.message)
                if OTHER_ARGUMENTS in error.message and not nonce:
                    self.model.fail("reruns", f"{name} has repeated a call with equal arguments, which has raised")
                raise
            if booked != [payment, nonce]:
                self.model.fail("reruns", f"{name} has booked {booking}, and has got the result of {booked}")
            await asyncio.sleep(_PAUSE)


@dataclass
class Payments:
    """The state of a `Clerk` or a `Till`."""

    booked: list[int] = field(default_factory=list)


@actor("Till")
class Till:
    """The actor that the work of one name changes."""

    state: Payments
    context: ActorContext

    def __init__(self, bookings: Bookings) -> None:
        self._bookings = bookings

    async def book(self, payment: int, nonce: int) -> list[int]:
        """Change the state, and return the arguments."""
        name = str(self.context.key.value)
        model = self._bookings.model
        if payment in self.state.booked and name not in self._bookings.stopped:
            rule = "retries" if model.has_failed(name) else "reruns"
            model.fail(rule, f"{name} books the payment {payment} again")
        self.state.booked.append(payment)
        return [payment, nonce]


@actor("Clerk")
class Clerk:
    """The actor whose scheduled call changes a `Till`, and fails."""

    state: Payments
    context: ActorContext

    def __init__(self, bookings: Bookings) -> None:
        self._bookings = bookings

    async def plan(self, name: str, failures: int) -> None:
        """Schedule a call that fails so many times."""
        self.context.later("remind", name, failures, name=name, to=self.context.actor(Clerk, name))

    async def remind(self, name: str, failures: int) -> None:
        """The scheduled call."""
        bookings = self._bookings
        way = _WAYS[(crc32(name.encode()) >> 1) % len(_WAYS)]
        bookings.model.cover("scheduled call retried", name in bookings.begun)
        bookings.begun.add(name)
        if way == "last":
            self._fail(name, failures)
            await bookings.pay(self.context, name)
        elif way == "callee":
            bookings.requested.add(name)
            await self.context.actor(Clerk, f"desk of {name}").pay(name, failures)
        else:
            await bookings.pay(self.context, name, in_transactions=way == "transaction")
            self._fail(name, failures)
        bookings.finished.add(name)

    async def pay(self, name: str, failures: int) -> None:
        """Do the work of a scheduled call as its callee."""
        await self._bookings.pay(self.context, name)
        self._fail(name, failures)

    def _fail(self, name: str, failures: int) -> None:
        if self._bookings.model.fails(name, failures):
            raise Refusal(name)


async def pay_in_step(bookings: Bookings, context: ActorContext, name: str) -> None:
    """An outside step that books payments. It gives up at an error, so that its run goes on."""
    with suppress(OrbitError):
        await bookings.pay(context, name)
