"""Open runs meet a deploy that changes their messages: defaults get upgrades, and the advice of a pause works."""

import asyncio
import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import make_dataclass

import betterproto
import pytest

from orbit_lite import ActorContext, BlockingClient, actor, workflow
from orbit_lite.actors.values.changes.stamps import doubt_listeners
from orbit_lite.codec.generated import NullableMessage, field, message
from orbit_lite.testing import MemoryNode

RESUME = "`orbit-lite workflows resume`"

# ---------------------------------------------------------------- default arguments


def check_the_amount(fields):
    assert fields["amount"] > 0


def count_in_cents(fields):
    fields["amount"] *= 100


def new_fee_class(kind):
    if kind == "dataclass":
        return make_dataclass("Fee", [("amount", int, 0)])

    @message("deployed.Fee")
    class Fee(NullableMessage):
        amount: int = field(1, "int32", empty=0)

    return Fee


def customer_with(fee_class, default, *upgrades):
    @actor("Customer", upgrades=upgrades)
    class Customer:
        state: fee_class
        context: ActorContext

        @workflow
        async def charge(self, fees: list[fee_class] = [fee_class(default)]) -> int:  # noqa: B006, B008
            await self.context.sleep("1h")
            return fees[0].amount

        @workflow
        async def renew(self, is_first: bool = True, fee: fee_class = fee_class(default)) -> int:  # noqa: B008
            if is_first:
                self.context.start_over(False)
            await self.context.sleep("1h")
            return fee.amount

    return Customer


@pytest.mark.parametrize("todays_default", [5, 500])
@pytest.mark.parametrize("kind", ["message", "dataclass"])
async def test_a_saved_default_gets_the_same_upgrades_as_a_given_argument(kind, todays_default):
    fee = new_fee_class(kind)
    old = customer_with(fee, 5, check_the_amount)
    doubts = []
    doubt_listeners.append(doubts.append)
    try:
        async with MemoryNode(actors=[old]) as node:
            runs = [
                await node.launch(node.actor(old, "given").charge, [fee(5)]),
                await node.launch(node.actor(old, "default").charge),
                await node.launch(node.actor(old, "started over").renew),
            ]
            await asyncio.sleep(60)
            new = customer_with(new_fee_class(kind), todays_default, check_the_amount, count_in_cents)
            await node.restart(actors=[new])
            runs.append(await node.launch(node.actor(new, "later").charge))
            await asyncio.sleep(60)
            await node.restart()
            assert [await run.result() for run in runs] == [500, 500, 500, todays_default]
    finally:
        doubt_listeners.remove(doubts.append)
    assert doubts == []


# ---------------------------------------------------------------- the advice of a pause


def shop_with(order_class):
    @actor("Shop")
    class Shop:
        context: ActorContext

        @workflow
        async def ship(self, order: order_class) -> str:
            await self.context.sleep("1h")
            return order.article

    return Shop


def betterprotos_order(second_field):
    """Return a class as betterproto's generator writes it, whatever `json_name` and `reserved` say."""
    fields = [("article", 1), (second_field, 2), ("coupon", 3)]
    fields = [(name, str, betterproto.string_field(number)) for name, number in fields]
    return make_dataclass(
        "Order", fields, bases=(betterproto.Message,), eq=False, repr=False, namespace={"__module__": __name__}
    )


@message("deployed.Order")
class Order(NullableMessage):
    article: str = field(1, "string", empty="")
    note: str = field(2, "string", empty="", json_name="giftNote")
    coupon: str = field(3, "string", empty="")


async def test_each_advice_for_a_class_of_betterprotos_generator_ends_the_pause():
    order = betterprotos_order("gift_note")
    first = shop_with(order)
    changed = shop_with(betterprotos_order("note"))
    cures = {"put it back": betterprotos_order("gift_note"), "`orbit-lite generate`": Order}
    for advice, cured in cures.items():
        async with MemoryNode(actors=[first]) as node:
            run = await node.launch(node.actor(first, "a").ship, order("tea", "for you"))
            await asyncio.sleep(60)
            await node.restart(actors=[changed])
            await asyncio.sleep(3600)
            status = await run.status()
            assert (status, advice in status.problem) == ("paused", True)
            assert status.problem.index("`orbit-lite generate`") < status.problem.index("json_name")
            await node.restart(actors=[shop_with(cured)])
            await asyncio.sleep(60)
            assert await run.result(0) == "tea"


SHOP = """
from installed.shop import Order
from orbit_lite import ActorContext, actor, workflow

async def make_order() -> Order:
    return Order("tea", "for you")

@actor("Shop")
class Shop:
    context: ActorContext

    async def release(self) -> None:
        self.context.signal("release", True)

    @workflow
    async def ship(self, order: Order | None) -> str:
        order = order or await self.context.step("make", make_order)
        await self.context.wait("release")
        return order.article
"""


@pytest.mark.slow
@pytest.mark.real_loop
def test_if_the_cure_is_in_an_installed_package_the_pause_and_the_check_name_the_command_that_helps(tmp_path):
    (tmp_path / "app.py").write_text(SHOP, encoding="utf-8")
    variables = os.environ | {"PYTHONPATH": str(tmp_path / "site-packages"), "PYTHONDONTWRITEBYTECODE": "1"}

    def orbit(command):
        arguments = [sys.executable, "-m", "orbit_lite", *command.split()]
        return subprocess.Popen(arguments, cwd=tmp_path, env=variables, stdout=subprocess.PIPE)

    def output_of(command):
        return orbit(command).communicate()[0]

    def install(second_field):
        schema = f'syntax = "proto3"; package shop; message Order {{ string article = 1; {second_field} }}'
        (tmp_path / "shop.proto").write_text(schema, encoding="utf-8")
        output_of("generate -o site-packages/installed shop.proto")

    @contextmanager
    def serving():
        with orbit("serve --no-config --json --actors app --data-dir data -p 0 --http-port off") as node:
            try:
                variables["ORBIT_ENDPOINT"] = json.loads(node.stdout.readline())["url"]
                with BlockingClient(variables["ORBIT_ENDPOINT"]) as client:
                    yield [client.actor("Shop", key) for key in ("argument", "step")]
            finally:
                node.terminate()

    def runs_once_all_are(status):
        while len(runs := json.loads(output_of(f"workflows list --status {status} --json"))["runs"]) < 2:
            time.sleep(0.1)
        return runs

    def findings():
        found = json.loads(output_of("actors check --actors app --json"))["findings"]
        return [(finding["is_warning"], RESUME in finding["problem"]) for finding in found]

    install("string gift_note = 2;")
    with serving():
        output_of('workflows start Shop argument ship {"article":"tea","giftNote":"hi"} --id run')
        output_of("workflows start Shop step ship null --id run")
        runs_once_all_are("waiting")

    install("string note = 2;")
    with serving() as shops:
        assert findings() == [(False, True)] * 2
        for shop in shops:
            shop.invoke("release")
        assert [RESUME in run["problem"] for run in runs_once_all_are("paused")] == [True] * 2

    install('string note = 2 [json_name = "giftNote"];')
    with serving():
        assert findings() == [(True, True)] * 2
        for key in ("argument", "step"):
            output_of(f"workflows resume Shop {key} run")
        runs_once_all_are("completed")
