"""A bank of real processes grows from one node to three under load. `pytest -m crash -s` shows the figures."""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.testing.etcd import LocalEtcd, find_etcd
from tests.cli.program import first_line

KEYS = [f"{number}" for number in range(3000)]
HOT = KEYS[:8]


@pytest.mark.crash
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("directory", "store", "shards"),
    [("raft", "raft", 1), ("raft", "postgresql", 2), ("etcd", "raft", 1), ("etcd", "raft", 2)],
)
async def test_actors_move_under_load_and_no_call_fails(
    start: Any, tmp_path: Path, request: pytest.FixtureRequest, *, directory: str, store: str, shards: int
) -> None:
    expected, longest, is_over = Counter(dict.fromkeys(KEYS, 10**6)), 0.0, False
    settings = tmp_path / "orbit-lite.toml"
    settings.write_text('[cluster]\nrebalance_rate = "off"\n')
    options = ["-c", settings, "-p", 0, "--json", "--insecure", "--shards", shards, "--actors", Account.__module__]

    def serve(name: str, *more: str) -> str:
        node = start("serve", *options, "--node-id", name, "--data-dir", tmp_path / name, *more)
        stack.callback(node.kill)
        return str(json.loads(first_line(node))["url"])

    async def rebalance(*more: str) -> Any:
        out, _ = await asyncio.to_thread(start("rebalance", "--endpoint", url, "--json", *more).communicate)
        return json.loads(out)

    async def call_all(method: str, *args: int) -> list[Any]:
        batches = (KEYS[first : first + 100] for first in range(0, len(KEYS), 100))
        calls = (
            asyncio.gather(*(bank.actor("Account", key).invoke(method, *args) for key in keys)) for keys in batches
        )
        return [result for batch in calls for result in await batch]

    async def work() -> None:
        nonlocal longest
        while not is_over:
            source, target, began = random.choice(HOT), random.choice(KEYS), time.monotonic()
            await bank.actor(Account, source).credit(1)
            longest = max(longest, time.monotonic() - began)
            await bank.transact(transfer, bank, source, target, 1)
            expected[target] += 1

    async with AsyncExitStack() as stack:
        if directory == "etcd":
            etcd = LocalEtcd(tmp_path, program=find_etcd() or pytest.skip("etcd is not installed"))
            options += ["--directory", (await stack.enter_async_context(etcd)).url]
        if store == "postgresql":
            options += ["--state", request.getfixturevalue("database_url")]
        url = serve("n1", "--new-cluster")
        bank = await stack.enter_async_context(OrbitClient(url))
        await bank.actor("Account", KEYS[0]).invoke("balance", timeout=120)  # on etcd, this waits for a lease
        await call_all("credit", 10**6)
        for name in "n2", "n3":
            serve(name, "--join", url)
        while len((await rebalance("--dry-run"))["nodes"]) < 3:
            pass
        load, began = asyncio.gather(*(work() for _ in range(16))), time.monotonic()
        report = await rebalance("--rate", "100000")
        print(f"{report['moved']} moved in {time.monotonic() - began:.1f} s; the longest call took {longest:.2f} s")
        is_over = True
        await load
        assert await call_all("balance") == list(expected.values())
        after = await rebalance("--dry-run")
    assert (report["failed"], after["planned"]) == ({}, 0)
    assert [node["actors"] for node in after["nodes"]] == [node["after"] for node in report["nodes"]]
    assert all(900 < node["actors"] < 1100 for node in after["nodes"])
