"""A transaction or a step calls an actor, and that actor calls another, whose node has crashed."""

import asyncio
import logging
from collections import Counter

import pytest

from orbit_lite import ActorContext, ConnectError, InvocationFailed, OrbitError, actor, workflow
from orbit_lite.testing import MemoryCluster, virtual_time
from tests.helpers.counter import Count

#: How often each method has begun, by its name.
BEGUN = Counter()
#: Errors of other transactions, as a gRPC service may pass them on to an actor.
FOREIGN = []


class Counting:
    state: Count
    context: ActorContext

    async def count(self) -> int:
        return self.state.value

    async def node(self) -> str:
        return asyncio.get_running_loop().name

    def _add(self, method):
        BEGUN[method] += 1
        self.state.value += 1

    def _next(self, cls):
        return self.context.actor(cls, self.context.key)


@actor("Depot", errors=[ConnectError])
class Depot(Counting):
    async def take(self) -> str:
        self._add("take")
        return "taken"

    async def take_slowly_at_first(self) -> str:
        BEGUN["slowly"] += 1
        if BEGUN["slowly"] == 1:
            await asyncio.sleep(5)
        return await self.take()

    async def refuse(self) -> str:
        raise ConnectError("the van does not answer")


@actor("Courier")
class Courier(Counting):
    async def send(self) -> str:
        self._add("send")
        return await self._next(Depot).take()

    async def send_in_transaction(self) -> str:
        return await self.context.transact(self.send)

    async def send_in_group(self) -> str:
        async with asyncio.TaskGroup() as group:
            sent = group.create_task(self.send())
        return sent.result()

    async def send_or_keep(self) -> str:
        try:
            return await self.send()
        except OrbitError:
            return "kept"

    async def send_or_complain(self) -> str:
        try:
            return await self.send()
        except OrbitError as error:
            raise ConnectError("the depot is closed") from error

    async def send_and_swallow(self) -> str:
        [sent] = await asyncio.gather(self.send(), return_exceptions=True)
        return str(sent)

    async def send_in_time_or_keep(self) -> str:
        try:
            return await self.context.actor(Depot, self.context.key, timeout=1).take_slowly_at_first()
        except OrbitError:
            BEGUN["keep"] += 1
            raise

    async def pass_foreign_error(self) -> str:
        raise FOREIGN.pop()

    async def fail(self) -> str:
        self._add("fail")
        raise ConnectError("the van does not answer")

    async def pass_refusal(self) -> str:
        self._add("pass_refusal")
        return await self._next(Depot).refuse()


@actor("ListingCourier", errors=[OrbitError])
class ListingCourier(Courier):
    pass


@actor("Office")
class Office(Counting):
    async def order(self) -> str:
        return await self._next(Courier).send()

    async def order_from_listing(self) -> str:
        return await self._next(ListingCourier).send()

    async def order_or_excuse(self) -> str:
        try:
            return await self.order()
        except InvocationFailed as error:
            return f"{error.executed.name}, retryable: {error.retryable}"


@actor("Order")
class Order(Counting):
    @workflow
    async def by_call(self, kind: str, method: str) -> str:
        return await self.context.step("send", method_of(self.context, kind, method, self.context.key))

    @workflow
    async def by_transaction(self, kind: str, method: str) -> str:
        send = method_of(self.context, kind, method, self.context.key)
        return await self.context.step("send", self.context.transact, send)

    @workflow
    async def in_time(self) -> str:
        return await self.context.step("send", self.context.actor(Courier, self.context.key).send, timeout=30)


ACTORS = {cls.__name__: cls for cls in (Depot, Courier, ListingCourier, Office, Order)}


def method_of(access, kind, method, key):
    return getattr(access.actor(ACTORS[kind], key), method)


async def in_transaction(cluster, kind, method, key):
    return await cluster.transact(method_of(cluster, kind, method, key))


async def in_call_step(cluster, kind, method, key):
    run = await cluster.launch(cluster.actor(Order, key).by_call, kind, method)
    return await run.result()


async def in_transaction_step(cluster, kind, method, key):
    run = await cluster.launch(cluster.actor(Order, key).by_transaction, kind, method)
    return await run.result()


ways = pytest.mark.parametrize("way", [in_transaction, in_call_step])


@pytest.fixture
def cluster():
    BEGUN.clear()
    return MemoryCluster(actors=ACTORS.values())


async def kill_a_depot(cluster):
    """Kill a node that has a key's depot, and none of its other actors. Return that key."""
    for key in range(100):
        homes = {kind: await method_of(cluster, kind, "node", key)() for kind in ACTORS}
        depot = homes.pop("Depot")
        if depot not in homes.values():
            cluster.kill(depot)
            return key
    raise AssertionError("no depot lives apart")


async def counts(cluster, key, courier="Courier"):
    """Return the parcels that the courier and the depot of a key have saved."""
    return [await method_of(cluster, kind, "count", key)() for kind in (courier, "Depot")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "kind", "method"),
    [
        (in_transaction, "Courier", "send"),
        (in_call_step, "Courier", "send"),
        (in_transaction_step, "Courier", "send"),
        (in_call_step, "Courier", "send_in_transaction"),
        (in_transaction, "Courier", "send_in_group"),
        (in_call_step, "Office", "order"),
        (in_transaction, "Office", "order_from_listing"),
    ],
)
@virtual_time
async def test_a_nested_call_outlasts_a_crash_and_counts_once(cluster, way, kind, method, caplog):
    key = await kill_a_depot(cluster)
    assert await way(cluster, kind, method, key) == "taken"
    assert await counts(cluster, key, "ListingCourier" if method == "order_from_listing" else "Courier") == [1, 1]
    assert BEGUN["send"] > BEGUN["take"] == 1
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR and record.exc_info]
    causes = [record.args[-1] for record in caplog.records if "has met an outage" in record.msg]
    assert causes or method == "order_from_listing"  # a listed error travels with its text


@ways
@pytest.mark.parametrize(
    ("kind", "method"),
    [
        ("Courier", "send_or_keep"),
        ("Courier", "send_or_complain"),
        ("Courier", "send_and_swallow"),
        ("Office", "order_or_excuse"),
    ],
)
@virtual_time
async def test_no_method_can_catch_the_crash(cluster, way, kind, method):
    key = await kill_a_depot(cluster)
    assert await way(cluster, kind, method, key) == "taken"
    assert await counts(cluster, key) == [1, 1]


@virtual_time
async def test_a_function_that_catches_an_interrupted_methods_error_cannot_commit_without_it(cluster):
    async def send_or_keep():
        try:
            return await cluster.actor(Courier, key).send()
        except InvocationFailed:
            return "kept"

    key = await kill_a_depot(cluster)
    assert await cluster.transact(send_or_keep) == "taken"
    assert await counts(cluster, key) == [1, 1]


@ways
@virtual_time
async def test_a_method_does_not_run_again_after_it_has_handled_a_timeout(cluster, way):
    endings = set()
    for key in range(8):  # a timeout on the coordinator's own node is certain, and ends the transaction
        BEGUN.clear()
        [result] = await asyncio.gather(way(cluster, "Courier", "send_in_time_or_keep", key), return_exceptions=True)
        endings.add((result == "taken", BEGUN["keep"]))
    assert (True, 0) in endings <= {(True, 0), (False, 1)}


@ways
@pytest.mark.parametrize("method", ["fail", "pass_refusal"])
@virtual_time
async def test_an_actors_own_network_error_is_final(cluster, way, method):
    with pytest.raises(InvocationFailed, match=r"ConnectError \(reference"):
        await way(cluster, "Courier", method, 1)
    assert list(BEGUN.values()) == [1]


@ways
@virtual_time
async def test_a_listed_network_error_is_final(cluster, way):
    with pytest.raises((ConnectError, InvocationFailed), match=r"the van does not answer|ConnectError"):
        await way(cluster, "ListingCourier", "fail", 1)
    assert BEGUN["fail"] == 1


@pytest.fixture
def without_depots():
    return MemoryCluster(actors=[Courier, Office, Order])


@pytest.mark.slow
@pytest.mark.parametrize("workflow_name", ["by_call", "by_transaction"])
@virtual_time
async def test_a_step_waits_until_a_node_hosts_the_inner_actor(without_depots, workflow_name):
    cluster = without_depots
    run = await cluster.launch(getattr(cluster.actor(Order, 1), workflow_name), "Office", "order")
    await asyncio.sleep(10)
    status = await run.status()
    assert status == "waiting"
    assert "AddressableNotFound" in status.problem
    for name in ("n1", "n2", "n3"):
        cluster.restart(name, actors=[Depot])
    assert await run.result(timeout=300) == "taken"
    assert await cluster.actor(Depot, 1).count() == await cluster.actor(Courier, 1).count() == 1


@virtual_time
async def test_a_transaction_and_a_step_with_a_timeout_do_not_wait_for_a_host(without_depots):
    cluster = without_depots
    with pytest.raises(InvocationFailed, match="AddressableNotFound"):
        await in_transaction(cluster, "Courier", "send", 1)
    run = await cluster.launch(cluster.actor(Order, 1).in_time)
    with pytest.raises(InvocationFailed, match="AddressableNotFound"):
        await run.result(timeout=5)


@virtual_time
async def test_only_the_transaction_that_has_made_a_call_runs_again_for_its_error(without_depots):
    cluster = without_depots
    with pytest.raises(InvocationFailed) as foreign:
        await in_transaction(cluster, "Courier", "send", 1)
    FOREIGN.append(foreign.value)
    with pytest.raises(InvocationFailed, match="AddressableNotFound"):
        await in_call_step(cluster, "Courier", "pass_foreign_error", 1)
