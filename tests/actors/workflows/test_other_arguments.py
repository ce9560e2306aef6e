"""What follows once a step has repeated a call with other arguments. Each advice of those errors is followed here."""

import asyncio
import time
from dataclasses import dataclass, field
from functools import partial

import pytest

from orbit_lite import (
    ActorContext,
    IdempotencyKeyReused,
    InvocationFailed,
    Jobs,
    actor,
    due_time,
    retryable,
    step_key,
    workflow,
)
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@dataclass
class Lines:
    cents: list[int] = field(default_factory=list)


@actor("Account")
class Account:
    state: Lines

    async def book(self, cents: int, at: float | None = None) -> None:
        self.state.cents.append(cents)

    async def lines(self) -> list[int]:
        return self.state.cents


@actor("Order")
class Order:
    state: Lines
    context: ActorContext

    def __init__(self, shop):
        self.shop = shop

    @workflow
    async def in_method(self) -> None:
        await self.context.step("pay", self.pay, retries=3)

    @workflow
    async def in_function(self) -> None:
        await self.context.step("pay", self.shop.pay_function, retries=3)

    async def pay(self) -> None:
        await self.shop.work(self.context)

    @retryable
    async def pay_harmlessly(self) -> None:
        await self.shop.work(self.context)

    async def plan(self, method: str) -> None:
        self.context.later(method)

    async def problems(self) -> list[str]:
        return [call.problem for call in await self.context.recorded()]


class Shop(MemoryNode):
    """A node whose job, steps and scheduled method all do `work`, which a test replaces as a deploy would."""

    def __init__(self, work, mark=lambda function: function):
        self.work = work
        jobs = Jobs("shop")

        @mark
        async def pay() -> None:
            await self.work(self)

        self.pay_function = partial(pay)
        self.job = jobs.job(retries=3)(pay)
        super().__init__(actors=[jobs, Account])
        self.register(Order, shop=self)

    async def begin(self, host):
        return await (self.job.launch() if host == "job" else self.launch(getattr(self.actor(Order, "7"), host)))

    async def crash(self):
        await asyncio.sleep(10)
        await self.restart()
        await asyncio.sleep(100)

    async def lines(self):
        return await self.actor(Account, "ann").lines()


def run_in(shop):
    """Run a function at once, in virtual time."""
    return lambda test: virtual_time(test)(shop)


async def with_time(access):
    await access.actor(Account, "ann").book(500, time.time())
    await asyncio.sleep(20)


async def wrapping(access):
    try:
        await with_time(access)
    except IdempotencyKeyReused as error:
        raise RuntimeError("the payment has failed") from error


async def in_group(access):
    async with asyncio.TaskGroup() as group:
        group.create_task(with_time(access))


async def without_time(access):
    await access.actor(Account, "ann").book(500)
    await asyncio.sleep(20)


async def with_due_time(access):
    await access.actor(Account, "ann").book(500, due_time().timestamp())
    await asyncio.sleep(20)


async def in_changing_order(access):
    for cents in (1, 2) if not await access.actor(Account, "ann").lines() else (2, 1):
        await access.actor(Account, "ann", idempotency_key=cents).book(cents, due_time().timestamp())
    await asyncio.sleep(20)


async def expect_refusal(run):
    assert await run.status() == "failed"
    with pytest.raises(InvocationFailed, match=r"check what has taken effect.*force=True"):
        await run.retry()


HOSTS = ["job", "in_function", "in_method"]


@pytest.mark.parametrize("work", [with_time, wrapping, in_group])
@pytest.mark.parametrize("host", HOSTS)
def test_only_force_retries_the_run_and_then_finishes_it(host, work):
    @run_in(Shop(work))
    async def _(shop):
        run = await shop.begin(host)
        await shop.crash()
        await expect_refusal(run)
        assert await shop.lines() == [500]
        await run.retry(force=True)
        await run.result()
        assert await shop.lines() == [500, 500]


def test_a_run_that_a_key_with_other_arguments_has_failed_needs_force_after_the_key_has_expired():
    async def keyed(access):
        await access.actor(Account, "ann", idempotency_key="order 7").book(500, time.time())
        await asyncio.sleep(20)

    @run_in(Shop(keyed))
    async def _(shop):
        run = await shop.begin("job")
        await shop.crash()
        await asyncio.sleep(3600)
        await expect_refusal(run)
        assert await shop.lines() == [500]


@pytest.mark.parametrize(
    ("host", "work", "lines"),
    [
        *((host, without_time, [500]) for host in HOSTS),
        *((host, with_due_time, [500]) for host in ("job", "in_function")),
        ("job", in_changing_order, [1, 2]),
    ],
)
def test_a_run_that_follows_the_advice_on_arguments_outlasts_a_crash(host, work, lines):
    @run_in(Shop(work))
    async def _(shop):
        run = await shop.begin(host)
        await shop.crash()
        assert (await run.status(), await shop.lines()) == ("completed", lines)


@pytest.mark.parametrize("work", [with_time, without_time])
@pytest.mark.parametrize("host", ["job", "in_function"])
def test_a_retryable_function_makes_its_calls_again_under_the_same_step_key(host, work):
    keys = []

    async def noting(access):
        keys.append(step_key())
        await work(access)

    @run_in(Shop(noting, retryable))
    async def _(shop):
        run = await shop.begin(host)
        await shop.crash()
        assert (await run.status(), await shop.lines()) == ("completed", [500, 500])
        assert keys == [keys[0]] * 2


def test_a_retryable_scheduled_method_outlasts_a_crash():
    @run_in(Shop(with_time))
    async def _(shop):
        await shop.actor(Order, "7").plan("pay_harmlessly")
        await shop.crash()
        assert (await shop.actor(Order, "7").problems(), await shop.lines()) == ([], [500, 500])


def test_retryable_above_the_decorator_of_a_job_is_refused():
    with pytest.raises(TypeError, match="right above the `def`"):
        retryable(Shop(with_time).job)


def failing_after(work, times=1):
    attempts = []

    async def failing(access):
        await work(access)
        attempts.append(1)
        if len(attempts) <= times:
            raise ConnectionError("the mail server is down")

    return failing


def test_a_forced_retry_of_a_method_step_repeats_only_the_call_whose_arguments_differ():
    async def fee_and_payment(access):
        await access.actor(Account, "ann").book(1)
        await with_time(access)

    @run_in(Shop(failing_after(fee_and_payment)))
    async def _(shop):
        run = await shop.begin("in_method")
        with pytest.raises(InvocationFailed, match=r"might repeat it.*force=True"):
            await run.result()
        await expect_refusal(run)
        assert await shop.lines() == [1, 500]
        await run.retry(force=True)
        await run.result()
        assert await shop.lines() == [1, 500, 500]


def test_force_does_not_let_the_later_attempts_of_a_method_step_repeat_their_calls():
    @run_in(Shop(failing_after(with_time, times=2)))
    async def _(shop):
        run = await shop.begin("in_method")
        await asyncio.sleep(100)
        await run.retry(force=True)
        await asyncio.sleep(100)
        await expect_refusal(run)
        assert await shop.lines() == [500, 500]


def test_a_method_step_whose_callee_makes_the_time_is_retried_without_a_second_call():
    @run_in(Shop(failing_after(without_time)))
    async def _(shop):
        await (await shop.begin("in_method")).result()
        assert await shop.lines() == [500]


def test_an_exception_group_of_a_method_step_is_the_steps_failure():
    begun = []

    async def decline():
        raise ConnectionError("the mail server is down")

    async def in_tasks(access):
        begun.append(1)
        async with asyncio.TaskGroup() as group:
            group.create_task(decline())

    @run_in(Shop(in_tasks))
    async def _(shop):
        run = await shop.begin("in_method")
        await asyncio.sleep(3600)
        assert (await run.status(), len(begun)) == ("failed", 1 + 3)


@pytest.mark.parametrize("host", ["job", "in_method"])
@pytest.mark.parametrize("sequel", ["raises its own error", "tries another group"])
def test_a_step_that_catches_the_error_of_a_task_group_fails_with_what_follows(host, sequel):
    begun = []

    async def decline():
        raise ConnectionError("the mail server is down")

    async def in_tasks():
        async with asyncio.TaskGroup() as group:
            group.create_task(decline())

    async def catching(access):
        begun.append(1)
        try:
            await in_tasks()
        except* ConnectionError as errors:
            if sequel == "raises its own error":
                raise RuntimeError("no mail was sent") from errors
        await in_tasks()

    @run_in(Shop(catching))
    async def _(shop):
        run = await shop.begin(host)
        await asyncio.sleep(3600)
        assert (await run.status(), len(begun)) == ("failed", 1 + 3)


@pytest.mark.parametrize(
    ("method", "return_exceptions", "lines"),
    [("pay", False, []), ("pay", True, [2]), ("pay_harmlessly", False, [2, 2])],
)
def test_the_other_tasks_of_a_failed_scheduled_method_finish_only_as_the_manual_says(method, return_exceptions, lines):
    async def mail(access):
        await access.actor(Account, "bob").book(1)

    async def pay_later(access):
        await asyncio.sleep(0.1)
        await access.actor(Account, "ann").book(2)

    mail_once = failing_after(mail)

    async def both(access):
        outcomes = await asyncio.gather(mail_once(access), pay_later(access), return_exceptions=return_exceptions)
        for error in filter(None, outcomes):
            raise error

    @run_in(Shop(both))
    async def _(shop):
        await shop.actor(Order, "7").plan(method)
        await asyncio.sleep(3600)
        assert await shop.lines() == lines


def test_the_advice_for_a_transaction_with_a_used_id_works():
    @run_in(Shop(without_time))
    async def _(shop):
        account = shop.actor(Account, "ann")

        async def book(cents, at=None):
            await account.book(cents, at or time.time())

        await shop.transact(book, 1, time.time(), id="a")
        await asyncio.sleep(1)
        with pytest.raises(IdempotencyKeyReused, match="use another id for other work, and let the function itself"):
            await shop.transact(book, 1, time.time(), id="a")
        for _ in range(2):
            await shop.transact(book, 2, id="b")
            await asyncio.sleep(1)
        assert await shop.lines() == [1, 2]

        def booking(log):
            async def book_and_log():
                await account.book(3)
                log.append("booked")
                return 3

            return book_and_log

        def booking_with(holder):
            async def book_and_log():
                await account.book(4)
                holder.log.append("booked")

            return book_and_log

        log = []
        await shop.transact(booking(log), id="c")
        with pytest.raises(IdempotencyKeyReused, match=r"get the result from `outcome`.*attribute of an ordinary"):
            await shop.transact(booking(log), id="c")
        assert (await shop.outcome("c")).result == "3"
        holder = type("Holder", (), {"log": []})()
        for _ in range(2):
            await shop.transact(booking_with(holder), id="d")
        assert await shop.lines() == [1, 2, 3, 4]


def test_the_advice_for_a_transaction_id_that_another_actor_has_used_works():
    @actor("Branch")
    class Branch:
        state: Lines
        context: ActorContext

        async def book(self) -> None:
            await self.context.actor(Account, "ann").book(1)

        async def settle(self, id: str) -> None:
            await self.context.transact(self.book, id=id)

        async def settle_shared(self) -> None:
            await self.context.transact(self.context.actor(Account, "ann").book, 2, id="shared")

    @run_in(MemoryNode(actors=[Account, Branch]))
    async def _(node):
        await node.actor(Branch, "a").settle("day")
        with pytest.raises(InvocationFailed, match=r"IdempotencyKeyReused|put the actor's key into the id"):
            await node.actor(Branch, "b").settle("day")
        await node.actor(Branch, "b").settle("day of b")
        for key in "ab":
            await node.actor(Branch, key).settle_shared()
        assert await node.actor(Account, "ann").lines() == [1, 1, 2]


def test_the_advice_for_a_launch_with_a_used_id_works():
    jobs = Jobs("shop")
    booked = []

    @jobs.job
    async def book(cents: int, at: float = 0) -> None:
        booked.append((cents, at or time.time()))

    @run_in(MemoryNode(actors=[jobs]))
    async def _(node):
        await book.using(id="a").run(1, time.time())
        await asyncio.sleep(1)
        with pytest.raises(IdempotencyKeyReused, match="use another id for other work, and let the run itself make"):
            await book.using(id="a").run(1, time.time())
        for _ in range(2):
            await book.using(id="b").run(2)
            await asyncio.sleep(1)
        assert [cents for cents, _ in booked] == [1, 2]
