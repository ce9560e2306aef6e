"""Commands and scans ask PostgreSQL page by page."""

import asyncio

import pytest

from orbit_lite import DurableDict, DurableList, Jobs, OrbitNode, actor
from orbit_lite.actors.scheduled.deliveries import Deliveries
from orbit_lite.actors.store.postgres.upkeep import Upkeep
from orbit_lite.actors.workflows.control.scheduler import Scheduler
from tests.actors.store.postgres.faults import Link
from tests.cli.data.asking import asker

jobs = Jobs("shop")


async def send(number: int) -> int:
    if number % 2:
        raise ValueError("no such address")
    return number


KINDS = [jobs.job(name=f"send{number}")(send) for number in range(20)]


@actor("Shelf")
class Shelf:
    items: DurableList[int]
    prices: DurableDict[int, int]

    async def fill(self) -> None:
        self.items.extend(range(1_000))
        for number in range(1_000):
            self.prices[number] = number

    async def all_items(self) -> list[int]:
        return [item async for item in self.items]

    async def all_prices(self) -> list[int]:
        return [price async for price in self.prices.values()]


def stop_polls(monkeypatch):
    """Let nodes that start from now on ask nothing by themselves, so that a busy machine counts no more statements."""
    monkeypatch.setattr(Deliveries, "start", lambda *_: None)
    monkeypatch.setattr(Scheduler, "start", lambda *_: None)
    monkeypatch.setattr(Upkeep, "run", lambda _: asyncio.Event().wait())


@pytest.mark.parametrize("kinds", [pytest.param(1, marks=pytest.mark.slow), 20])
async def test_commands_take_few_round_trips_for_100_jobs(orbit, database_url, tmp_path, monkeypatch, kinds):
    async with OrbitNode(port=0, state=database_url, actors=[jobs]):
        await asyncio.gather(*(KINDS[number % kinds].run(number) for number in range(100)), return_exceptions=True)
    stop_polls(monkeypatch)
    async with Link(database_url) as link, OrbitNode(port=0, state=link.url, actors=[jobs]) as node:

        async def ask(*words):
            link.replies.clear()
            answer = await asker(orbit, node)(*words)
            assert answer.status == 0, answer.err
            assert 0 < len(link.replies) <= 30
            return answer

        listed = (await ask("workflows", "list", "--json")).document["runs"]
        assert len(listed) == 100
        assert len((await ask("workflows", "list", "--status", "failed", "--json")).document["runs"]) == 50
        await ask("actors", "list", "--saved", "--type", "shop.send0")
        await ask("actors", "check", "--actors", __name__)
        export = tmp_path / "export"
        export.write_text((await ask("actors", "export")).out, encoding="utf-8")
        await ask("actors", "import", export, "--replace")
        await ask("actors", "delete", "shop.send0", "--all", "--yes")
        await ask("actors", "import", export, "--replace")
        assert (await ask("workflows", "list", "--json")).document["runs"] == listed


async def test_a_scan_of_1000_items_takes_two_round_trips(database_url, monkeypatch):
    stop_polls(monkeypatch)
    async with Link(database_url) as link, OrbitNode(port=0, state=link.url, actors=[Shelf]) as node:
        shelf = node.actor(Shelf, "a")
        await shelf.fill()
        for scan in (shelf.all_items, shelf.all_prices):
            link.replies.clear()
            assert await scan() == list(range(1_000))
            assert len([size for size in link.replies if size > 1_000]) == 2
