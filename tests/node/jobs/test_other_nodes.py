"""A job's calls outlast the trouble of other nodes, and the job does not begin again for that."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import AddressableNotFound, InvocationFailed, Jobs, actor
from orbit_lite.actors.call import current_call
from orbit_lite.actors.patience import Patience, Tries
from orbit_lite.errors import ConnectError, ConnectionLost, DrainingError, TransactionInDoubt
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.counter import Count

pytestmark = pytest.mark.real_loop


class Shop:
    """A job without retries that sends a mail and calls an actor, whose method first awaits `trouble`."""

    def __init__(self, cluster, trouble, *, is_durable=False, then=lambda: None, **options):
        self.counts = counts = Counter()
        jobs = Jobs("shop")

        class Renderer:
            async def render(self) -> int:
                counts["render"] += 1
                await trouble()
                if not is_durable:
                    return 1
                self.state.value += 1
                return self.state.value

        if is_durable:
            Renderer.__annotations__ = {"state": Count}

        async def invoice(key: int, in_transaction: bool = False) -> int:
            counts["mail"] += 1
            self.home = node = current_call.get().owner
            renderer = node.ref("Renderer", key)
            if in_transaction:
                pages = await node.run_transaction(renderer.invoke, ["render"])
            else:
                pages = await renderer.invoke("render")
            then()
            return pages

        self.invoice = jobs.job(**options)(invoice)
        cluster.register(jobs)
        cluster.register(actor("Renderer")(Renderer))


@pytest.fixture
def node():
    return MemoryNode()


@pytest.fixture
def cluster():
    return MemoryCluster(3)


async def cut_off(shop, times):
    """Do to the running call what a drain does."""
    await asyncio.sleep(4)
    if shop.counts["render"] <= times:
        current_call.get().cut("the node is shutting down")
        await asyncio.sleep(1)


@pytest.mark.parametrize("in_transaction", [False, True])
@virtual_time
async def test_drains_use_up_neither_an_attempt_nor_the_time_limit(node, in_transaction):
    shop = Shop(node, lambda: cut_off(shop, 12), is_durable=True, timeout=60 if in_transaction else 10)
    assert await shop.invoice.run(1, in_transaction) == 1
    assert shop.counts == {"mail": 1, "render": 13}


@virtual_time
async def test_a_job_that_fails_by_itself_after_a_drain_does_not_begin_again(node):
    shop = Shop(node, lambda: cut_off(shop, 1), then=lambda: 1 / 0)
    with pytest.raises(InvocationFailed, match="ZeroDivisionError"):
        await shop.invoice.run(1)
    assert shop.counts["mail"] == 1


@pytest.mark.parametrize("is_durable", [False, True])
@virtual_time
async def test_a_call_outlasts_the_crash_of_its_node(cluster, is_durable):
    killed = []

    async def crash():
        host = current_call.get().owner
        if host is not shop.home and not killed:
            killed.append(host.node_id.key)
            asyncio.get_running_loop().call_later(1, cluster.kill, host.node_id.key)
            await asyncio.sleep(10)

    shop = Shop(cluster, crash, is_durable=is_durable)
    launches = 0
    while not killed:
        launches += 1
        assert await shop.invoice.using(id=launches).run(launches) == 1
    assert shop.counts == {"mail": launches, "render": launches + 1}


@pytest.mark.parametrize("ends_meanwhile", [False, True])
@virtual_time
async def test_a_lost_call_gives_its_node_time_to_restart(ends_meanwhile):
    """If the call has ended that node, a second crash would else cost a cluster of three its majority."""
    clock, times = asyncio.get_running_loop().time, []

    async def crash():
        times.append(clock())
        raise ConnectionLost("")

    with pytest.raises(ConnectionLost):
        await Patience(lambda: ends_meanwhile and clock() > times[0] + 3).outlast(crash, Tries())
    if ends_meanwhile:
        assert len(times) == 1
        assert clock() < times[0] + 5
    else:
        assert times == [times[0], pytest.approx(times[0] + 30)]


def pauses(errors, **options):
    """Return after which of these errors, 40 s apart, a request is tried again."""
    tries = Tries(**options)
    return [tries.pause_after(error(""), 40.0 * number) is not None for number, error in enumerate(errors)]


def test_only_trouble_that_passes_is_outlasted():
    assert pauses([DrainingError] * 4) == [True] * 4
    assert pauses([AddressableNotFound]) == pauses([InvocationFailed]) == [False]
    assert pauses([DrainingError, AddressableNotFound, AddressableNotFound]) == [True, True, False]
    assert pauses([ConnectError] * 3) == [True, True, False]
    assert pauses([ConnectError], is_from_client=True) == [False]
    assert pauses([ConnectionLost] * 2) == [True, False]  # the call may be what ends nodes
    assert pauses([TransactionInDoubt], is_transaction=True, has_met_outage=True) == [False]
