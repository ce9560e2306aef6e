"""A client gets the result of a node's transaction only if it may call that transaction's actors."""

import asyncio

import pytest

from orbit_lite import OrbitNode, TransactionInDoubt, actor
from orbit_lite.errors import AuthenticationError
from orbit_lite.model import Identity, Role
from tests import needs
from tests.helpers.bank import Funds
from tests.node.security.callers import clients, settings

pytestmark = needs.signing


@actor("Payroll")
class Payroll(Funds):
    pass


@actor("Rates")
class Rates:
    async def add(self, cents: int) -> int:
        return cents


@actor("Cart")
class Cart(Funds):
    async def tip(self, cents: int) -> int:
        return await self.context.actor(Payroll, "firm").add(cents)

    async def pay_staff(self, id: str) -> None:
        await self.context.transact(add, self.context, "Payroll", id=id)


async def add(access, kind):
    return await access.actor(kind, "firm").invoke("add", 900)


def as_client(token):
    return Identity("default", token, frozenset({Role.CLIENT}))


@pytest.fixture(params=["Raft", "shards", pytest.param("PostgreSQL", marks=pytest.mark.server)])
async def node(request, tmp_path):
    """A node whose only rule lets everybody call carts."""
    options = settings(tmp_path, [{"actor": "Cart"}])
    if request.param == "PostgreSQL":
        options["state"] = request.getfixturevalue("database_url")
    elif request.param == "shards":
        options |= {"shards": 2, "shard_carrier": "thread", "authenticate": as_client}
    async with OrbitNode(new_cluster=True, secure=True, actors=[Cart, Payroll, Rates], **options) as node:
        yield node


async def assert_hidden(client, kind, id):
    """Check every request whose answer has a saved result."""
    for ask in (
        lambda: client.outcome(id),
        lambda: client._settle(id),
        lambda: client.transact(add, client, kind, id=id),
        lambda: client.transact(lambda: client.transact(add, client, kind, id=id)),
    ):
        with pytest.raises(AuthenticationError, match="has committed, for a caller who may call other actors"):
            await ask()


async def test_the_result_is_hidden_if_the_client_may_not_call_its_actors(node):
    async with clients(node, "web") as [web]:
        for kind in ("Payroll", "Rates"):
            await node.transact(add, node, kind, id=kind)
            await assert_hidden(web, kind, kind)
            assert (await node.outcome(kind)).result == "900"

        cart = web.actor(Cart, "ann")
        await cart.pay_staff("in a method")
        await assert_hidden(web, "Payroll", "in a method")
        await web.transact(cart.pay_staff, "nested", id="outer")
        await assert_hidden(web, "Payroll", "nested")
        assert (await web.outcome("outer")).is_committed


async def test_the_result_is_hidden_from_a_client_that_loses_the_race_for_its_id(node):
    has_begun, has_lost = asyncio.Event(), asyncio.Event()

    async def late(web):
        has_begun.set()
        await has_lost.wait()
        return await add(web, "Cart")

    async with clients(node, "web") as [web]:
        racing = asyncio.ensure_future(web.transact(late, web, id="may"))
        await has_begun.wait()
        await node.transact(add, node, "Payroll", id="may")
        has_lost.set()
        with pytest.raises(TransactionInDoubt, match="for a caller who may call other actors"):
            await racing
    assert await node.actor(Cart, "firm").add(0) == 0


async def test_a_client_repeats_a_nodes_transaction_whose_actors_it_may_call(node):
    async with clients(node, "web") as [web]:
        assert await node.transact(add, node, "Cart", id="order") == 900
        assert await web.transact(add, web, "Cart", id="order") == 900
        assert (await web.outcome("order")).result == "900"


async def test_clients_repeat_their_own_transactions_whatever_actors_those_have_reached(node):
    async def tip(client):
        return (await client.actor(Cart, "ann").tip(5),)

    async with clients(node, "web twin") as [web, twin]:
        assert await web.transact(tip, web, id="tip") == (5,)  # the function's own result, not its JSON
        await web.transact(lambda: web.transact(tip, web, id="nested tip"))
        for access in (web, twin, node):
            assert [await access.transact(tip, access, id=id) for id in ("tip", "nested tip")] == [[5], [10]]
            assert (await access.outcome("tip")).result == "[5]"
