"""A transaction never commits a part of a method that has failed, even if that method's error is caught."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import ActorContext, InvocationFailed, TransactionAborted, actor, workflow
from orbit_lite.testing import MemoryCluster, virtual_time
from tests.helpers.bank import Balance

#: With so many keys, the actors of a test live on the coordinator's node and on others.
KEYS = range(6)


@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def add(self, cents: int, pause: float = 0) -> int:
        await asyncio.sleep(pause)
        if self.state.cents + cents < 0:
            raise InvocationFailed.because("insufficient funds")
        self.state.cents += cents
        return self.state.cents

    async def add_later(self, cents: int) -> None:
        self.context.later("add", cents)


class Paying:
    context: ActorContext

    async def pass_on(self, cents: int) -> None:
        await self.context.actor(Account, self.context.key).add(cents)

    async def fail_after(self, way: str, cents: int) -> None:
        account = self.context.actor(Account, self.context.key)
        debit = self.context.actor(Account, f"empty {self.context.key}").add
        if way == "call":
            await account.add(cents)
        elif way == "chain":
            await self.context.actor(Clerk, self.context.key).pass_on(cents)
        elif way == "scheduled":
            await account.add_later(cents)
        else:
            await asyncio.gather(account.add(cents, 1), debit(-1))
        await debit(-1)


@actor("Bank")
class Bank(Paying):
    state: Balance


@actor("Gateway")
class Gateway(Paying):
    pass


@actor("Clerk")
class Clerk(Paying):
    pass


@actor("Shop")
class Shop:
    state: Balance
    context: ActorContext

    async def try_to_pay(self, way: str, cents: int) -> None:
        with suppress(InvocationFailed):
            await self.context.actor(Bank, self.context.key).fail_after(way, cents)

    @workflow
    async def pay_in_step(self, cents: int) -> None:
        await self.context.step("pay", self.context.actor(Shop, self.context.key).try_to_pay, "call", cents)


@pytest.fixture
def cluster():
    return MemoryCluster(actors=[Account, Bank, Gateway, Clerk, Shop])


async def catch(cluster, kind, key, way, cents):
    """Credit 5 cents, and then catch the failure of a method that has added `cents` more."""
    await cluster.actor(Account, key).add(5)
    if kind is Shop:
        await cluster.actor(Shop, key).try_to_pay(way, cents)
    else:
        with suppress(InvocationFailed):
            await cluster.actor(kind, key).fail_after(way, cents)
    await asyncio.sleep(2)
    await cluster.actor(Account, key).add(0)


@pytest.mark.parametrize("kind", [Bank, Gateway, Shop])
@pytest.mark.parametrize(("way", "cents"), [("call", 1), ("call", -5), ("chain", 1), ("scheduled", 1), ("late", 1)])
@virtual_time
async def test_a_failed_methods_changes_of_other_actors_never_commit(cluster, kind, way, cents):
    for key in KEYS:
        with pytest.raises(TransactionAborted, match="fail_after has failed after it had changed") as raised:
            await cluster.transact(catch, cluster, kind, key, way, cents)
        assert not raised.value.retryable
        assert await cluster.actor(Account, key).add(0) == 0


@pytest.mark.parametrize("kind", [Bank, Gateway, Shop])
@pytest.mark.parametrize("way", ["call", "chain", "late"])
@virtual_time
async def test_a_method_that_has_only_read_other_actors_may_fail(cluster, kind, way):
    for key in KEYS:
        await cluster.transact(catch, cluster, kind, key, way, 0)
        assert await cluster.actor(Account, key).add(0) == 5


@virtual_time
async def test_a_method_may_fail_after_an_earlier_call_of_it_has_changed_other_actors(cluster):
    async def pay_twice(key):
        await cluster.actor(Clerk, key).pass_on(5)
        with suppress(InvocationFailed):
            await cluster.actor(Clerk, key).pass_on(-6)

    for key in KEYS:
        await cluster.transact(pay_twice, key)
        assert await cluster.actor(Account, key).add(0) == 5


@virtual_time
async def test_a_function_that_raises_after_it_has_caught_the_error_keeps_its_own_error(cluster):
    async def explain():
        await catch(cluster, Bank, 1, "call", 1)
        raise LookupError

    with pytest.raises(LookupError):
        await cluster.transact(explain)


@virtual_time
async def test_a_step_that_calls_an_actor_follows_the_same_rule(cluster):
    with pytest.raises(InvocationFailed, match="fail_after has failed after it had changed"):
        await cluster.actor(Shop, 1).pay_in_step(1)
    await cluster.actor(Shop, 1).pay_in_step(0)
    assert await cluster.actor(Account, 1).add(0) == 0
