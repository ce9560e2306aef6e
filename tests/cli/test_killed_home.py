"""The node of durable actors is killed or frozen while clients call them."""

from __future__ import annotations

import asyncio
import json
import signal
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.node import OrbitClient

ACCOUNTS = """
from dataclasses import dataclass
from orbit_lite import ActorContext, actor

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


@pytest.mark.crash
@pytest.mark.timeout(300)
@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
async def test_the_end_of_a_node_costs_its_clients_a_delay_and_no_call(
    start: Callable[..., Any], orbit: Callable[..., Any], tmp_path: Path, end: signal.Signals
) -> None:
    (tmp_path / "accounts.py").write_text(ACCOUNTS, encoding="utf-8")
    processes, urls = {}, list[str]()
    for name in ("n0", "n1", "n2"):
        place = ("--join", urls[0].removeprefix("http://")) if urls else ("--new-cluster",)
        options = ("-n", name, "-p", 0, "--data-dir", tmp_path / name, "--actors", "accounts", "--insecure", *place)
        processes[name] = start("serve", "--no-config", "--json", "--die-with-parent", *options, modules=tmp_path)
        urls.append(json.loads(processes[name].stdout.readline())["url"])
    status = partial(orbit, "raft", "status", "-e", urls[0], "--json")
    while sum(member["voter"] for member in (await asyncio.to_thread(status)).document["members"]) < 3:
        pass  # with fewer voters the end of one leaves no quorum
    credited, is_over = Counter[str](), False

    async def credit(client: OrbitClient, key: str) -> None:
        while not is_over:
            await client.actor("Account", key).invoke("credit", 1, timeout=60.0)
            credited[key] += 1

    async with OrbitClient(urls) as client, asyncio.TaskGroup() as group:
        for key in "abcdef":
            group.create_task(credit(client, key))
        await until(lambda: len(credited) == 6)
        processes[str(await client.actor("Account", "a").invoke("home"))].send_signal(end)
        before = credited.copy()
        await until(lambda: all(credited[key] > before[key] + 1 for key in credited))
        is_over = True
    async with OrbitClient(urls) as client:
        assert {key: await client.actor("Account", key).invoke("credit", 0) for key in credited} == credited


async def until(is_so: Callable[[], bool]) -> None:
    while not is_so():  # noqa: ASYNC110  # the other process has no event for it
        await asyncio.sleep(0.05)
