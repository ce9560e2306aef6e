"""The node of durable actors is killed or frozen while clients call them."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter

import pytest

from orbit_lite import OrbitClient, UniqueViolation
from tests.helpers.processes import Cluster
from tests.helpers.programs import importing_from
from tests.helpers.waiting import until

ACCOUNTS = """
from dataclasses import dataclass
from typing import Annotated
from orbit_lite import ActorContext, Unique, actor

@dataclass
class Room:
    slug: Annotated[str | None, Unique] = None

@actor("Chat")
class Chat:
    state: Room

    async def open(self, slug: str) -> None:
        self.state.slug = slug

@dataclass
class Balance:
    cents: int = 0

@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def credit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def home(self) -> str:
        return self.context.node_id.key
"""


@pytest.fixture
async def cluster(tmp_path):
    (tmp_path / "accounts.py").write_text(ACCOUNTS, encoding="utf-8")
    async with Cluster(tmp_path, "--actors", "accounts", **importing_from(tmp_path)) as cluster:
        yield cluster


@pytest.mark.crash
@pytest.mark.timeout(300)
@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
async def test_the_end_of_a_node_costs_its_clients_a_delay_and_no_call(cluster: Cluster, end: signal.Signals) -> None:
    urls = await cluster.form(3)
    credited, is_over = Counter[str](), False

    async def credit(client: OrbitClient, key: str) -> None:
        while not is_over:
            await client.actor("Account", key).invoke("credit", 1, timeout=60.0)
            credited[key] += 1

    async with OrbitClient(urls) as client, asyncio.TaskGroup() as group:
        for key in "abcdef":
            group.create_task(credit(client, key))
        await until(lambda: len(credited) == 6, within=None)
        cluster.nodes[str(await client.actor("Account", "a").invoke("home"))].send_signal(end)
        before = credited.copy()
        await until(lambda: all(credited[key] > before[key] + 1 for key in credited), within=None)
        is_over = True
    async with OrbitClient(urls) as client:
        assert {key: await client.actor("Account", key).invoke("credit", 0) for key in credited} == credited


@pytest.mark.crash
@pytest.mark.timeout(600)
async def test_one_of_100_claims_of_a_unique_value_wins_while_each_node_is_killed(cluster):
    urls = await cluster.form(3)
    async with OrbitClient(urls, request_timeout=120.0) as client:
        for name, answered in zip(cluster.nodes, (0, 1, 30), strict=True):
            rooms = [client.actor("Chat", f"{name}/{number}") for number in range(100)]
            claims = [asyncio.ensure_future(room.invoke("open", name)) for room in rooms]
            await asyncio.sleep(0.02)
            while sum(claim.done() for claim in claims) < answered:
                await asyncio.wait([claim for claim in claims if not claim.done()], return_when=asyncio.FIRST_COMPLETED)
            await cluster.nodes[name].kill()
            outcomes = await asyncio.gather(*claims, return_exceptions=True)
            [(winner, _)] = await client.find("Chat", slug=name)
            assert outcomes.pop(int(winner.partition("/")[2])) is None
            assert [outcome for outcome in outcomes if not isinstance(outcome, UniqueViolation)] == []
            await cluster.start(name, "--insecure")
        assert await client.find("Chat", slug__startswith="n").count() == 3
