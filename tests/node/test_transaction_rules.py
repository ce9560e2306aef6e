"""On every store, a transaction repeats no code that others can notice, and only a true repeat does nothing."""

import asyncio
import uuid
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import pytest

from orbit_lite import (
    ActorContext,
    AddressableReference,
    BlockingClient,
    Executed,
    IdempotencyKeyReused,
    InvocationFailed,
    OrbitClient,
    OrbitError,
    OrbitNode,
    TransactionAborted,
    TransactionInDoubt,
    actor,
    read_only,
    workflow,
)
from orbit_lite.errors import AddressableNotFound, DrainingError
from orbit_lite.model.messages import PREPARE
from orbit_lite.rpc import Unavailable
from tests.helpers.bank import Balance
from tests.helpers.waiting import until

#: The effects outside the cluster.
EFFECTS = Counter()
#: The running node.
NODES = []
LISTED = {
    "Unavailable": lambda: Unavailable("no bank"),
    "TransactionAborted": lambda: TransactionAborted("no bank", retryable=True),
    "TransactionInDoubt": lambda: TransactionInDoubt("no bank"),
    "DrainingError": lambda: DrainingError("no bank"),
    "AddressableNotFound": lambda: AddressableNotFound("no bank"),
}


async def meet(name):
    """Wait until two callers have come here with this name. Later callers do not wait."""
    EFFECTS[name] += 1
    await until(lambda: EFFECTS[name] >= 2, within=None)


@actor("Account", errors=[OrbitError])
class Account:
    state: Balance
    context: ActorContext

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    @read_only
    async def balance(self) -> int:
        return self.state.cents

    async def _move(self, target: str) -> None:
        self.state.cents -= 1
        await meet("both are locked")
        await self.context.actor(Account, target).add(1)

    async def only_pay(self, targets: list[str]) -> None:
        await self.context.transact(self._move, targets[0])

    async def charge_and_pay(self, targets: list[str]) -> None:
        EFFECTS["charge"] += 1
        await self.context.transact(self._move, targets[0])

    async def charge_and_time_out(self) -> None:
        EFFECTS["charge"] += 1
        await self.context.transact(asyncio.sleep, 60, timeout=0.05)

    @workflow
    async def pay_in_step(self, method: str, target: str) -> None:
        await self.context.step("pay", getattr(self, method), [target])

    async def book_or_refund(self, first: str, second: str, way: str) -> None:
        await self.context.actor(Account, first).add(1)
        await meet("both are locked")
        book = self.context.actor(Account, second).add
        try:
            if way == "gather":
                await asyncio.gather(book(1), return_exceptions=True)
            elif way == "nested":
                await self.context.transact(book, 1, id=first)
            else:
                await book(1)
        except Exception:
            EFFECTS["refund"] += 1
            raise

    async def give_and_fail(self, way: str) -> None:
        if way == "enlist":
            NODES[0].enlist(AddressableReference.of("Stock"), "take", "tea")
        else:
            await self.context.actor(Account, "bob").add(1 if way == "change" else 0)
        raise InvocationFailed.because("insufficient funds")

    async def fail(self, kind: str) -> None:
        EFFECTS["charge"] += 1
        raise LISTED[kind]()

    @workflow
    async def fail_in_step(self, kind: str, is_in_transaction: bool) -> str:
        fail = self.context.actor(Account, "bank").fail
        try:
            await self.context.step("fail", *([self.context.transact] * is_in_transaction), fail, kind)
        except OrbitError as error:
            return type(error).__name__
        return "paid"

    async def pay_by(self, way: str) -> None:
        self.state.cents -= 1
        bob = self.context.actor(Account, "bob")
        if way == "call":
            await bob.add(1)
        elif way == "caught":
            await asyncio.gather(bob.add(1), return_exceptions=True)
        elif way == "stream":
            await anext(bob.add_and_tell())
        elif way == "transaction":
            self.state.cents += 1
            await self.context.transact(bob.add, 1)
        else:
            await bob.balance()
            await self.context.actor("Account", "bob").invoke("balance")

    async def _book(self, cents: int, stamp: str) -> int:
        return await self.context.actor(Account, "books").add(cents)

    async def book_and_fail_once(self, id: str, amounts: list[int]) -> None:
        """Book each amount under the same id, with a value that is new in each attempt."""
        for cents in amounts:
            await self.context.transact(self._book, cents, str(uuid.uuid4()), id=id)
        EFFECTS[id] += 1
        if EFFECTS[id] == 1:
            raise InvocationFailed.because("the mail has failed")

    @workflow
    async def book_in_step(self, id: str, amounts: list[int]) -> None:
        book = partial(self.book_and_fail_once, id, amounts)
        await self.context.step("book", lambda: book(), retries=2, backoff=0.01)  # noqa: PLW0108  # outside the actor

    async def add_and_tell(self):
        yield await self.add(1)


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def place(request, tmp_path):
    EFFECTS.clear()
    return {"data_dir": tmp_path} | (
        {} if request.param == "Raft" else {"state": request.getfixturevalue("database_url")}
    )


@pytest.fixture
async def node(place):
    async with OrbitNode(port=0, actors=[Account], **place) as node:
        NODES.append(node)
        yield node
        NODES.clear()


@pytest.fixture
async def client(node):
    async with OrbitClient(f"127.0.0.1:{node.port}") as client:
        yield client


async def balances(node, *names):
    return [await node.actor(Account, name).balance() for name in names]


async def cross(access, method, **options):
    """Let two accounts pay each other at the same time. Return the errors."""
    pairs = [("ann", "bob"), ("bob", "ann")]
    calls = [getattr(access.actor(Account, one, **options), method)([other]) for one, other in pairs]
    return list(filter(None, await asyncio.gather(*calls, return_exceptions=True)))


async def test_a_method_that_only_transacts_runs_again_after_a_conflict(node):
    assert await cross(node, "only_pay") == []
    assert await balances(node, "ann", "bob") == [0, 0]


async def test_a_method_that_does_more_runs_once_and_its_caller_gets_the_abort(client):
    [error] = await cross(client, "charge_and_pay", idempotency_key="order")
    assert isinstance(error, TransactionAborted)
    assert not error.retryable
    assert error.executed is not Executed.NO
    assert "a method of its own" in str(error)
    [repeated] = await cross(client, "charge_and_pay", idempotency_key="order")
    assert "a method of its own" in str(repeated)
    assert EFFECTS["charge"] == 2
    assert sorted(await balances(client, "ann", "bob")) == [-1, 1]


async def test_a_method_whose_transaction_times_out_does_not_say_that_it_has_not_run(node):
    with pytest.raises(TransactionAborted) as raised:
        await node.actor(Account, "ann").charge_and_time_out()
    assert (raised.value.executed, EFFECTS["charge"]) == (Executed.YES, 1)


@pytest.mark.parametrize(("method", "failures", "charges"), [("only_pay", 0, 0), ("charge_and_pay", 1, 2)])
async def test_the_method_of_a_step_follows_the_same_rule(node, method, failures, charges):
    runs = [node.actor(Account, one).pay_in_step(method, other) for one, other in [("ann", "bob"), ("bob", "ann")]]
    errors = list(filter(None, await asyncio.gather(*runs, return_exceptions=True)))
    assert (len(errors), EFFECTS["charge"]) == (failures, charges)


async def test_a_doomed_attempt_unwinds_past_except_exception(node):
    for way in ("await", "gather", "nested"):
        EFFECTS.clear()
        orders = [(f"{way} tea", f"{way} milk"), (f"{way} milk", f"{way} tea")]
        shops = [node.actor(Account, f"shop of {first}").book_or_refund for first, _ in orders]
        await asyncio.gather(*(node.transact(shop, *order, way) for shop, order in zip(shops, orders, strict=True)))
        assert (EFFECTS["both are locked"] > 2, EFFECTS["refund"]) == (True, 0)
        assert await balances(node, *orders[0]) == [2, 2]


@pytest.mark.slow
async def test_a_listed_error_is_the_actors_answer_whatever_its_class(node, client):
    for kind in LISTED:
        EFFECTS.clear()
        for access in (node, client):
            with pytest.raises(OrbitError, match="no bank") as raised:
                await access.transact(access.actor(Account, "bank").fail, kind, timeout=20)
            assert type(raised.value).__name__ == kind
        for is_in_transaction in (False, True):
            assert await node.actor(Account, "ann").fail_in_step(kind, is_in_transaction) == kind
        assert EFFECTS["charge"] == 4, kind


async def charge(access, name, cents):
    return await access.actor(Account, name).add(-cents)


async def refund(access, name, cents):
    return await access.actor(Account, name).add(cents)


async def test_a_used_id_returns_its_result_only_for_the_same_function_and_arguments(node, client):
    async def nested(access, function, *args):
        await access.actor(Account, "bob").add(1)
        return await access.transact(function, access, *args, id="order")

    assert await node.transact(charge, node, "ann", 5, id="order") == -5
    for access in (node, client):
        assert await access.transact(charge, access, "ann", 5, id="order") == -5
        assert await access.transact(nested, access, charge, "ann", 5) == -5
        for function, *args in [(refund, "ann", 5), (charge, "ann", 6), (charge, "bob", 5)]:
            with pytest.raises(IdempotencyKeyReused, match="'order' has committed with another function or other"):
                await access.transact(function, access, *args, id="order")
            with pytest.raises(IdempotencyKeyReused):
                await access.transact(nested, access, function, *args)
        assert (await access.outcome("order")).result == "-5"
    assert await balances(node, "ann", "bob") == [-5, 2]


async def test_a_closures_amount_and_actor_count_as_arguments(client):
    def pay(account, cents):
        return client.transact(lambda: account.add(cents), id="order")

    ann, bob = (client.actor(Account, name) for name in ("ann", "bob"))
    assert await pay(ann, 5) == await pay(client.actor(Account, "ann"), 5) == 5
    for account, cents in [(ann, 6), (bob, 5)]:
        with pytest.raises(IdempotencyKeyReused):
            await pay(account, cents)


@dataclass
class Order:
    customer: str
    cents: int


@pytest.mark.parametrize("body", [Order, lambda *fields: [*fields], lambda *fields: dict(enumerate(fields))])
async def test_the_data_of_a_closure_count_as_arguments(node, client, body):
    def check_out(access, customer):
        async def book():
            await access.actor(Account, "shop").add(1)
            return str(order)

        order = body(customer, 5)
        return access.transact(book, id="order")

    receipt = await check_out(client, "ann")
    for access in (node, client):
        assert await check_out(access, "ann") == receipt
        with pytest.raises(IdempotencyKeyReused, match="had captured other data"):
            await check_out(access, "bob")
    assert await balances(node, "shop") == [1]


async def bill(subscription):
    subscription.state.cents += 1
    return await subscription.context.actor(Account, "shop").add(1)


@actor("Subscription", errors=[IdempotencyKeyReused])
@dataclass(init=False)  # its fields change, and are still no arguments
class Subscription:
    state: Balance
    context: ActorContext

    async def bill(self, way: str, id: str) -> int:
        work = {
            "method": [self._bill],
            "argument": [bill, self],
            "partial": [partial(Subscription._bill, self)],
            "closure": [lambda: bill(self)],
            "default": [lambda me=self: bill(me)],
            "without self": [lambda context: context.actor(Account, "shop").add(1), self.context],
        }
        return await self.context.transact(*work[way], id=id)

    async def _bill(self) -> int:
        return await bill(self)


@pytest.mark.parametrize("way", ["method", "argument", "partial", "closure", "default"])
async def test_two_actors_that_use_one_id_do_not_get_each_others_result(node, way):
    node.register(Subscription)
    ann, bob = (node.actor(Subscription, name) for name in ("ann", "bob"))
    assert await ann.bill(way, "may") == 1
    with pytest.raises(IdempotencyKeyReused, match="has committed for another actor"):
        await bob.bill(way, "may")
    if way not in ("argument", "partial"):  # as an argument, a dataclass counts by its fields, too
        assert await ann.bill(way, "may") == 1

    assert await bob.bill(way, "may of bob") == 2
    assert [await one.bill("without self", "fee") for one in (ann, bob)] == [3, 3]


async def test_of_two_transactions_that_race_for_an_id_one_raises(node):
    async def pay(name):
        await node.actor(Account, name).add(1)
        await meet("both have begun")

    errors = await asyncio.gather(*(node.transact(pay, name, id=7) for name in ("ann", "bob")), return_exceptions=True)
    assert [type(error) for error in errors if error] == [IdempotencyKeyReused]
    assert sum(await balances(node, "ann", "bob")) == 1


async def test_the_actor_of_a_proxys_method_counts_as_an_argument_for_every_client(node):
    def repeat(name):
        with BlockingClient(f"127.0.0.1:{node.port}") as orbit:
            return orbit.transact(orbit.actor(Account, name).add, 5, id="order")

    await node.transact(node.actor(Account, "ann").add, 5, id="order")
    assert await asyncio.to_thread(repeat, "ann") == 5
    with pytest.raises(IdempotencyKeyReused):
        await asyncio.to_thread(repeat, "bob")


async def test_a_retried_step_finds_its_transaction_although_its_arguments_are_new(node):
    await node.actor(Account, "shop").book_in_step("one", [5])
    assert (EFFECTS["one"], await balances(node, "books")) == (2, [5])


async def test_no_retry_lets_a_step_swallow_other_work_under_a_used_id(node):
    for amounts in ([5, -5], [-5]):  # first its own second transaction, and then another run's
        with pytest.raises(InvocationFailed, match="has committed with another function"):
            await node.actor(Account, "shop").book_in_step("two", amounts)
    assert await balances(node, "books") == [5]


class Stock:
    def __init__(self, vote):
        self.vote = vote
        self.calls = []

    async def prepare(self, transaction, operations):
        self.calls.append("prepare")
        return self.vote

    async def commit(self, transaction):
        self.calls.append("commit")

    async def abort(self, transaction):
        self.calls.append("abort")


async def test_false_from_prepare_is_a_refusal(node):
    async def buy(name):
        await node.actor(Account, "ann").add(-1)
        node.enlist(AddressableReference.of(name), "take", "tea")

    for vote in (None, True, False):
        node.two_phase.add(str(vote), stock := Stock(vote))
    await node.transact(buy, "None")
    await node.transact(buy, "True")
    with pytest.raises(TransactionAborted, match="returned False"):
        await node.transact(buy, "False")
    assert await balances(node, "ann") == [-2]
    assert stock.calls in (["prepare"], ["prepare", "abort"])


async def test_no_part_of_a_failed_method_commits_if_its_error_is_caught(node, client):
    async def catch(access, way):
        await access.actor(Account, "bob").add(10)
        with suppress(InvocationFailed):
            await access.actor(Account, "ann").give_and_fail(way)

    node.two_phase.add("Stock", stock := Stock(None))
    for access in (node, client):
        await access.transact(catch, access, "read")
        for way in ("change", "enlist"):
            with pytest.raises(TransactionAborted, match="give_and_fail has failed after it had changed"):
                await access.transact(catch, access, way)
    assert (await balances(node, "bob"), stock.calls) == ([20], [])


async def test_an_enlisted_method_changes_no_other_actor(node):
    async def prepare(way):
        await node.actors.invoke(AddressableReference.of("Account", "ann"), PREPARE, [way, [["pay_by", [way]]]])

    for way in ("call", "caught", "stream", "transaction"):
        with pytest.raises(InvocationFailed, match=r"no abort would undo that|cannot save anything"):
            await prepare(way)
        assert await balances(node, "ann", "bob") == [0, 0]
    await prepare("reading")
