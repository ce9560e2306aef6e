"""Workflows of many shapes, for 0.2.0 and later. A release begins them, and this version finishes them.

Never change one: the recorded runs replay this code. Each effect returns its name and who made it, as in "pay:old".
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from orbit_lite import ActorContext, DurableList, OrbitError, actor, step_key, workflow
from releases.bank import DAY, Account, Entry, Overdrawn

#: The recording's clock shows 2020. So an hour has passed whenever a test runs, and two centuries have not.
HOUR, AGES = 3600.0, 200 * 365 * 86_400.0


@dataclass
class Outside:
    """The world outside the cluster. keys: the `step_key` of each effect that was attempted."""

    era: str = "new"
    is_edited: bool = False
    effects: list[str] = field(default_factory=list)
    keys: dict[str, str] = field(default_factory=dict)


outside = Outside()


class Declined(Exception):
    def __init__(self, effect: str, amount: Decimal) -> None:
        super().__init__(f"{amount} is too much")
        self.effect, self.amount = effect, amount


async def effect(name: str) -> str:
    outside.effects.append(name)
    return f"{name}:{outside.era}"


async def slow(name: str) -> str:
    await asyncio.sleep(0.3)
    return await effect(name)


async def flaky(name: str) -> str:
    outside.keys[name] = step_key()
    if outside.era == "old":
        raise ConnectionError("try later")
    return await effect(name)


async def stuck(name: str) -> str:
    outside.keys[name] = step_key()
    if outside.era == "old":
        await asyncio.Event().wait()
    return await effect(name)


async def decline(name: str) -> str:
    raise Declined(await effect(name), Decimal("9.50"))


def doubled(entry: Entry) -> Entry:
    outside.effects.append("doubled")
    return Entry(entry.day, 2 * entry.amount)


@actor("Flow", errors=[Declined])
class Flow:
    """Each workflow runs on the actor whose key is its name, with the id "run". The signal "go" lets it go on."""

    context: ActorContext
    notes: DurableList[str]

    async def send(self, name: str, value: Any) -> None:
        self.context.signal(name, value)

    async def note(self, text: str) -> list[str]:
        self.notes.append(await effect(text))
        return await self.notes.slice(0, 100)

    async def misuse(self) -> None:
        self.notes = None  # type: ignore[assignment]

    async def _do(self, name: str) -> str:
        return await self.context.step(name, effect, name)

    async def _go(self) -> Any:
        return await self.context.wait("go")

    async def _branch(self, name: str, first: Any) -> list[str]:
        booked = await self.context.step("book", first, f"book {name}")
        paid = await self.context.step("pay", effect, f"pay {name}")
        await asyncio.sleep(HOUR)
        return [booked, paid, await self.context.step("pay", effect, f"tip {name}")]

    @workflow
    async def sleeps(self) -> list[Any]:
        await self.context.sleep(0.01)
        before = await self._do("dusk")
        await self.context.sleep(HOUR)
        return [before, await self._do("dawn")]

    @workflow
    async def signals(self) -> list[Any]:
        """Of three signals "early", it has taken one, and keeps two."""
        wait = self.context.wait
        return [await wait("early"), await self._go(), await wait("early"), await wait("early")]

    @workflow
    async def signals_with_timeouts(self) -> list[Any]:
        wait = self.context.wait
        return [await wait("go", timeout=0.01), await wait("go", timeout=AGES)]

    @workflow
    async def overdue_signal(self) -> list[Any]:
        return [await self.context.wait("never", timeout=HOUR), await self._do("remind")]

    @workflow
    async def gathers(self) -> list[Any]:
        """The second branch overtakes the first, with steps of the same names."""
        return list(await asyncio.gather(self._branch("car", slow), self._branch("room", effect)))

    @workflow
    async def task_group(self) -> list[Any]:
        async with asyncio.TaskGroup() as group:
            works = self._branch("bus", slow), self._branch("tent", effect), self._go()
            tasks = [group.create_task(work) for work in works]
        return [task.result() for task in tasks]

    @workflow
    async def time_limits(self) -> list[Any]:
        """One limit was kept, one has run out, and one is open."""
        seen = [await asyncio.wait_for(self._do("quick"), HOUR)]
        try:
            seen.append(await asyncio.wait_for(self._go(), 0.01))
        except TimeoutError:
            seen.append(await self._do("late"))
        async with asyncio.timeout(AGES):
            return [*seen, await self._go()]

    @workflow
    async def overdue_limit(self) -> list[Any]:
        with suppress(TimeoutError):
            async with asyncio.timeout(HOUR):
                return [await self._do("ask"), await self.context.wait("never")]
        return [await self._do("give up")]

    @workflow
    async def races(self) -> list[Any]:
        """One race is decided, and one is open."""
        winners = []
        for seconds, rival in ((HOUR, lambda: self._do("sprint")), (AGES, self._go)):
            tasks = [asyncio.create_task(asyncio.sleep(seconds, "timer")), asyncio.create_task(rival())]
            done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in pending:
                task.cancel()
            winners += [task.result() for task in done]
        return winners

    @workflow
    async def loops(self) -> list[Any]:
        seen = []
        for number in range(4):
            seen += [await self.context.step("round", effect, f"round {number}"), await self._do("same")]
            if number == 1:
                await self._go()
        return seen

    @workflow
    async def starts_over(self, earlier: str = "") -> list[Any]:
        if not earlier:
            self.context.start_over(await self._do("lap"))
        return [earlier, await self._go(), await self._do("lap")]

    @workflow
    async def child(self, name: str, seconds: float) -> list[Any]:
        born = await self._do(f"{name} begins")
        await self.context.sleep(seconds)
        return [born, await self._do(f"{name} ends")]

    @workflow
    async def children(self) -> list[Any]:
        step, other = self.context.step, self.context.actor(Flow, "child")
        first = await step("child", other.child, "a", 0.01)
        rest = await asyncio.gather(step("child", other.child, "b", HOUR), step("child", self.child, "c", HOUR))
        return [first, *rest]

    @workflow
    async def retries(self) -> list[Any]:
        return [await self.context.step("flaky", flaky, "flaky", retries=1, backoff=HOUR)]

    @workflow
    async def interrupted(self) -> list[Any]:
        return [await self._do("before"), await self.context.step("stuck", stuck, "stuck")]

    @workflow
    async def catches(self) -> list[Any]:
        seen: list[Any] = []
        try:
            await self.context.step("card", decline, "card")
        except Declined as error:
            seen += [error.effect, repr(error.amount)]
        try:
            await self.context.step("refuse", self.context.actor(Account, "erin").refuse)
        except Overdrawn as error:
            seen.append(str(error))
        try:
            await self.context.step("misuse", self.misuse)
        except (OrbitError, TypeError) as error:  # a class of the library, from a private module
            seen.append(type(error).__name__)
        try:
            await self.context.step("limit", slow, "too slow", timeout=0.01)
        except TimeoutError:
            seen.append("timeout")
        return [*seen, await self._go()]

    @workflow
    async def typed(self, entry: Entry) -> Entry:
        result = await self.context.step("double", doubled, entry)
        await self._go()
        return Entry(DAY, entry.amount + result.amount)

    @workflow
    async def changes_actors(self) -> list[Any]:
        step, erin, fred = self.context.step, self.context.actor(Account, "erin"), self.context.actor(Account, "fred")

        async def transfer(amount: int) -> Decimal:
            await erin.book(Decimal(-amount))
            return await fred.book(Decimal(amount))

        async def change() -> list[Any]:
            booked = await step("book", erin.book, Decimal(10))
            moved = await step("transfer", self.context.transact, transfer, 3)
            return [str(booked), str(moved), await step("note", self.note, "note")]

        return [await change(), await self._go(), await change()]

    @workflow
    async def cleans_up(self) -> None:
        try:
            await self._do("reserve")
            await self.context.wait("never")
        finally:
            await self._do("release")
            await self._go()
            await self._do("apologize")

    @workflow
    async def paused(self) -> list[Any]:
        first = await self.context.step("first", effect, "edited" if outside.is_edited else "first")
        return [first, await self._go(), await self._do("second")]

    @workflow(keep=AGES)
    async def completed(self) -> list[Any]:
        return [await self._do("all")]

    @workflow(keep=AGES)
    async def failed(self) -> None:
        await self.context.step("cheque", decline, "cheque")

    @workflow(keep=AGES)
    async def cancelled(self) -> None:
        await self._go()


#: The status in which each run is recorded.
STATUSES = {
    **dict.fromkeys(("sleeps", "signals", "signals_with_timeouts", "overdue_signal", "gathers"), "waiting"),
    **dict.fromkeys(("task_group", "time_limits", "overdue_limit", "races", "loops", "starts_over"), "waiting"),
    **dict.fromkeys(("children", "retries", "catches", "typed", "changes_actors", "cleans_up"), "waiting"),
    **{status: status for status in ("paused", "completed", "failed", "cancelled")},
    "interrupted": "running",
}


def run_of(node: Any, name: str) -> Any:
    return node.get_run(getattr(node.actor(Flow, name), name), "run")


async def begin(node: Any) -> None:
    """Bring each run to the place where it is recorded."""
    outside.era = "old"
    for name in STATUSES:
        arguments = [Entry(DAY, Decimal("1.10"))] * (name == "typed")
        await node.launch(getattr(node.actor(Flow, name), name), *arguments, id="run")
    await asyncio.sleep(5)  # a status does not tell a run's short waits from its last one
    for number in (1, 2, 3):
        await node.actor(Flow, "signals").send("early", number)
    for name in ("cleans_up", "cancelled"):
        await run_of(node, name).cancel()
    outside.is_edited = True
    await run_of(node, "paused").resume()
    await asyncio.sleep(3)
    for name, wanted in STATUSES.items():
        if (found := await run_of(node, name).status()) != wanted:
            raise AssertionError(f"{name} is {found}: {found.problem}")
