"""A changed application rolls through three processes under load, and one new node restarts on the way."""

import asyncio
import os
import signal
import sys
from pathlib import Path

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.cluster import NodeProcess
from tests.actors.workflows.control.deploys import shop_v1, shop_v2
from tests.helpers.programs import importing_from

PATIENCE = 150


async def drain(node):
    os.kill(node.pid, signal.SIGTERM)
    await node.wait()


async def start_with_new_code(node):
    node._options = [shop_v2.__name__ if option == shop_v1.__name__ else option for option in node._options]
    await node.start()


async def until_a_step_waits_for_an_old_node(client):
    async with asyncio.timeout(PATIENCE):
        while True:
            async for run in client.runs(shop_v2.Order.fulfil, status="waiting"):
                if "has other code" in (await run.status()).problem:
                    return
            await asyncio.sleep(1)


@pytest.fixture(params=["raft", "postgres"])
async def nodes(request, tmp_path):
    settings = importing_from(Path(__file__).parents[5]) | {"EFFECTS": str(tmp_path / "effects")}
    url = request.getfixturevalue("database_url") if request.param == "postgres" else None
    nodes = []
    try:
        for name in "abc":
            node = NodeProcess(
                name, tmp_path, "--new-cluster" if name == "a" else f"--join={nodes[0].url}", settings=settings
            )
            if url:
                node._options = ("--node-id", name, "--state", url, "--directory", url)
            node._options += ("--insecure", "--http-port", "off", "--actors", shop_v1.__name__)
            nodes.append(node)
            if name == "a":
                await node.start()
        await asyncio.gather(*(node.start() for node in nodes[1:]))
        yield nodes
    finally:
        await asyncio.gather(*(node.kill() for node in nodes))


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.timeout(600)
@pytest.mark.skipif(sys.platform == "win32", reason="it drains nodes by SIGTERM")
async def test_no_launch_or_run_fails_and_no_step_repeats(nodes, tmp_path):
    first, second, third = nodes

    async def roll():
        await asyncio.sleep(3)  # so that the first drain meets running steps
        await drain(first)
        await start_with_new_code(first)
        await until_a_step_waits_for_an_old_node(client)
        for node in first, second:  # the restart of the only new node leaves its patched runs to old nodes
            await drain(node)
            await start_with_new_code(node)
        await drain(third)

    async with OrbitClient([node.url for node in nodes]) as client:
        launches = []
        async with asyncio.TaskGroup() as group:
            rolling = group.create_task(roll())
            while not rolling.done():
                number = len(launches)
                order = client.actor((shop_v1, shop_v2)[number % 2].Order, number // 2)
                launches.append(group.create_task(client.launch(order.fulfil, number, notify=True)))
                await asyncio.wait([rolling], timeout=0.7)
            await start_with_new_code(third)

        effects = []
        patched = set()
        for number, launch in enumerate(launches):
            result = await launch.result().result(PATIENCE)
            is_patched = result.pop("patched")
            assert result == {"purge": False, "notify": True}
            assert await client.actor(shop_v2.Customer, number).gifts() == ["points" if is_patched else "thanks"]
            effects += [f"pack {number}", f"ship {number}", *([f"invoice {number}"] if is_patched else [])]
            patched.add(is_patched)
    assert patched == {False, True}
    assert sorted((tmp_path / "effects").read_text(encoding="ascii").splitlines()) == sorted(effects)
