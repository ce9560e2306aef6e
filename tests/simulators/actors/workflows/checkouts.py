"""Runs that fail and are retried, while signals come for them before, during and after the failure."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any, Final

from orbit_lite import ActorContext, actor, workflow
from orbit_lite.actors import ActorAccess
from orbit_lite.errors import InvocationFailed
from tests.simulators.actors.workflows.model import SIGNAL, Model, Refusal

CHECKOUT: Final = "Checkout"
_RUN: Final = "order"
#: Seconds of the step that fails, and between two signals. Equal times let a signal meet the failure.
_TIMES: Final = (0.0, 0.005, 0.05, 0.4)

#: Makes a request through any client, and repeats it until the cluster has served it.
Ask = Callable[[Callable[[ActorAccess], Awaitable[Any]]], Awaitable[Any]]


class Checkouts:
    """The callers of `Checkout`, and the check that a retry gets all signals.

    Attributes:
        launched: the names of the checkouts that have a run.
        mended: the names of those whose step no longer fails.
    """

    def __init__(self, model: Model) -> None:
        self._model = model
        self.launched: set[str] = set()
        self.mended: set[str] = set()

    async def play(self, name: str, random: Random, ask: Ask) -> None:
        """Launch a run that fails, retry it, and send it signals all the while."""
        numbers = count(1)

        async def pay(*, is_last: bool = False) -> int:
            number = next(numbers)
            run = random.choice((None, _RUN))
            await asyncio.sleep(random.choice(_TIMES))
            await ask(lambda client: client.actor(Checkout, name).pay(number, is_last, run))
            return number

        def run_of(client: ActorAccess) -> Any:
            return client.get_run(client.actor(Checkout, name).collect, _RUN)

        seconds = random.choice(_TIMES)
        await ask(lambda client: client.launch(client.actor(Checkout, name).collect, name, seconds, id=_RUN))
        self.launched.add(name)
        for _ in range(random.randint(1, 4)):
            await pay()
        with suppress(InvocationFailed, Refusal):
            await ask(lambda client: run_of(client).result())
        for _ in range(random.randint(0, 2)):
            await pay()
            self._model.cover("signal kept", has_occurred=True)
        self.mended.add(name)

        async def retry() -> None:
            with suppress(InvocationFailed):  # an attempt whose answer was lost has retried it
                await ask(lambda client: run_of(client).retry())

        await asyncio.gather(pay(), retry())
        sent = await pay(is_last=True)
        got = await ask(lambda client: run_of(client).result())
        if got != list(range(1, sent + 1)):
            self._model.fail("kept signals", f"{name} was sent {sent} signals, and has got {got}")


async def _confirm(checkouts: Checkouts, name: str, seconds: float) -> None:
    await asyncio.sleep(seconds)
    if name not in checkouts.mended:
        raise Refusal(name)


@dataclass
class CheckoutState:
    """The state of a `Checkout`: the number of its last signal."""

    sent: int = 0


@actor(CHECKOUT, errors=[Refusal])
class Checkout:
    """An actor with one run, which fails between its first wait and the others."""

    state: CheckoutState
    context: ActorContext

    def __init__(self, checkouts: Checkouts) -> None:
        self._checkouts = checkouts

    @workflow
    async def collect(self, name: str, seconds: float) -> list[int]:
        """Return the numbers of all signals."""
        number, is_last = await self.context.wait(SIGNAL)
        numbers = [number]
        await self.context.step("confirm", _confirm, self._checkouts, name, seconds)
        while not is_last:
            number, is_last = await self.context.wait(SIGNAL)
            numbers.append(number)
        return numbers

    async def pay(self, number: int, is_last: bool, run: str | None) -> None:
        """Send a signal, unless it was sent already."""
        if self.state.sent < number:
            self.state.sent = number
            self.context.signal(SIGNAL, [number, is_last], run=run)
