"""A cluster in memory: tests of actors whose nodes fail, as users write them."""

from __future__ import annotations

import asyncio
import signal

import pytest

from orbit_lite import ActorContext, InvocationFailed, actor
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.testing import MemoryCluster, virtual_time
from tests import needs
from tests.helpers.bank import Balance


@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def credit(self, cents: int) -> int:
        if cents < 0:
            raise InvocationFailed.because("that is a debit")
        self.state.cents += cents
        return self.state.cents

    async def credit_later(self, cents: int) -> None:
        self.context.later("credit", cents, after=20)

    async def credit_slowly(self, cents: int) -> int:
        await asyncio.sleep(10)
        return await self.credit(cents)

    async def balance(self) -> int:
        return self.state.cents


@pytest.fixture
def cluster() -> MemoryCluster:
    return MemoryCluster(actors=[Account])


@virtual_time
async def test_state_survives_the_loss_of_each_single_node(cluster: MemoryCluster) -> None:
    alice = cluster.actor(Account, "alice")
    for number, name in enumerate(("n1", "n2", "n3"), 1):
        assert await alice.credit(1) == number
        cluster.kill(name)
        assert await alice.balance() == number
        cluster.restart(name)
        await asyncio.sleep(5)


@virtual_time
async def test_restarted_nodes_remember_that_a_waiting_call_did_not_end_them(cluster):
    call = asyncio.ensure_future(cluster.actor("Account", "alice").invoke("credit_slowly", 7, timeout=300))
    for _ in range(2):
        await asyncio.sleep(8)
        for name in ("n1", "n2", "n3"):
            cluster.restart(name)
    assert await call == 7


@virtual_time
async def test_a_scheduled_call_is_made_although_all_nodes_were_down_in_between(cluster: MemoryCluster) -> None:
    alice = cluster.actor(Account, "alice")
    await alice.credit_later(7)
    for name in ("n1", "n2", "n3"):
        cluster.kill(name)
    await asyncio.sleep(60)
    for name in ("n1", "n2", "n3"):
        cluster.restart(name)
    await asyncio.sleep(30)
    assert await alice.balance() == 7


@virtual_time
async def test_a_transaction_happens_entirely_or_not_at_all(cluster: MemoryCluster) -> None:
    async def give(cents: int) -> None:
        await cluster.actor(Account, "alice").credit(cents)
        await cluster.actor(Account, "bob").credit(-cents)

    with pytest.raises(InvocationFailed, match="that is a debit"):
        await cluster.transact(give, 5)
    assert await cluster.actor(Account, "alice").balance() == 0

    async def stumble() -> None:
        await cluster.actor(Account, "alice").credit(1)
        raise ValueError("the function's own")

    with pytest.raises(ValueError, match="own"):
        await cluster.transact(stumble)
    assert await cluster.actor(Account, "alice").balance() == 0
    await cluster.transact(give, 0, id="order-1")
    assert (await cluster.outcome("order-1")).is_committed


@virtual_time
async def test_without_a_majority_nothing_is_saved_until_it_is_back(cluster: MemoryCluster) -> None:
    cluster.isolate("n1")
    cluster.kill("n2")
    with pytest.raises(OrbitError):
        await cluster.actor(Account, "alice", timeout=10).credit(1)
    cluster.heal()
    assert await cluster.actor(Account, "bob").credit(1) == 1


@virtual_time
async def test_actors_are_registered_before_the_first_call(cluster: MemoryCluster) -> None:
    await cluster.actor(Account, "alice").credit(1)
    with pytest.raises(ConfigurationError, match="before the first call"):
        cluster.register(Account)


def test_an_unknown_node_is_named_and_so_are_the_known_ones(cluster: MemoryCluster) -> None:
    async def scene() -> None:
        with pytest.raises(ConfigurationError, match="no node 'n9', only n1, n2, n3"):
            cluster.kill("n9")

    cluster.play(scene())
    with pytest.raises(ConfigurationError, match="only once"):
        cluster.play(again := scene())
    again.close()


@needs.signals
def test_an_application_under_test_can_handle_signals():
    seen = []

    async def application():
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, seen.append, "signal")
        signal.raise_signal(signal.SIGUSR1)
        await asyncio.sleep(1)

    MemoryCluster().play(application())
    assert seen == ["signal"]
    assert signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL
