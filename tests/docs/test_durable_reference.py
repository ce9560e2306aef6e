"""The examples in the reference on actors and workflows do what their sections say.

They are single functions, which `test_pages` only defines. Here they become methods of actors, and are called.
"""

import asyncio
import re
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated

from orbit_lite import Indexed, actor, read_only, workflow
from orbit_lite.cli.demo.bank import Account
from orbit_lite.testing import MemoryNode, virtual_time

FOLDER = Path(__file__).parents[2] / "docs/reference"


def examples(page):
    """Return what the Python blocks of a page define."""
    text = (FOLDER / page).read_text(encoding="utf-8")
    names = {"__name__": __name__}
    for code in re.findall(r"^```python\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        exec(code, names)  # noqa: S102  (our own text)
    return SimpleNamespace(**names)


@dataclass
class Total:
    total: Annotated[int, Indexed] = 0


@actor("Order")
class Order:
    state: Total

    async def add(self, cents: int) -> None:
        self.state.total += cents
        self.context.publish(cents)

    @read_only
    async def page(self, start: int, stop: int) -> int:
        return self.state.total


@virtual_time
async def test_scheduled_calls():
    calls = []

    @actor("Account")
    class Ledger:
        state: Total

        async def book(self, cents: int, at: datetime) -> None:
            calls.append(cents)

    page = examples("actors.md")

    @actor("Trial")
    class Trial:
        state: Total
        begin_trial = page.begin_trial
        settle = page.settle

        async def unbooked_payments(self):
            return [SimpleNamespace(id=number, account="ann", cents=500) for number in (1, 2)]

        async def remind(self) -> None:
            calls.append("remind")
            self.context.cancel("remind")

        async def end_trial(self) -> None:
            self.context.later("settle")

    async with MemoryNode(actors=[Ledger, Trial]) as node:
        await node.actor(Trial, 1).begin_trial()
        await asyncio.sleep(31 * 86_400)
    assert calls == ["remind", 500, 500]


@virtual_time
async def test_a_transaction_with_an_id_pays_once():
    page = examples("transactions.md")
    async with MemoryNode(actors=[Account]) as node:
        alice, bob = node.actor(Account, "alice"), node.actor(Account, "bob")
        await alice.credit(1000)
        await page.pay(node, alice, bob)
        await page.pay(node, alice, bob)
        assert await bob.balance() == 500


@virtual_time
async def test_a_collection_and_the_pages_of_a_query():
    page = examples("collections.md")
    async with MemoryNode(actors=[page.Chat, Order]) as node:
        await node.actor(page.Chat, 1).count_post("ann")
        for number in range(1, 61):
            await node.actor(Order, number).add(number)
        assert [key for key, _ in await page.two_pages(node.find(Order))] == list(range(1, 61))


@virtual_time
async def test_events_continue_after_a_watched_result():
    page = examples("subscriptions.md")
    async with MemoryNode(actors=[Order]) as node:
        order = node.actor(Order, 1)
        await order.add(1)
        total, events = await page.reload(node, order)
        await order.add(2)
        async with events:
            _, event = await anext(events)
    assert (total, event) == (1, 2)


def test_an_upgrade_converts_the_saved_fields():
    fields = {"euros": 2}
    examples("class-changes.md").count_in_cents(fields)
    assert fields == {"cents": 200}


@virtual_time
async def test_steps_and_signals():
    page = examples("workflows.md")

    @actor("Purchase")
    class Purchase(Order):
        fulfil = workflow(page.fulfil)
        review = workflow(page.review)
        approve = page.approve
        save_receipt = Order.add

    async with MemoryNode(actors=[Purchase]) as node:
        purchase = node.actor(Purchase, 1)
        await purchase.fulfil(500)
        assert await purchase.page(0, 1) == 1001
        run = await node.launch(purchase.review)
        await purchase.approve("ann")
        assert await run.result() == "ann"
        assert await purchase.review() == "nobody"
