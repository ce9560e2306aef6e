"""A cluster whose queue is full rolls up from 0.4.0, which activates the actor of every launch."""

import asyncio

import pytest

from orbit_lite import OrbitClient
from releases.backlog import CONCURRENCY, Letter
from tests.release import test_upgrade
from tests.release.test_upgrade import NEW, PATIENCE, serve

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(1200)]
cluster, places = test_upgrade.cluster, test_upgrade.places

#: Waiting runs, well above the 100 from which a wait counts as long.
DEPTH = 130


@pytest.mark.parametrize("places", ["raft", "postgresql-alone"], indirect=True)
async def test_a_full_queue_rolls_up_and_then_outlives_a_kill(places, code_of, cluster):
    old, has_raft, runs = code_of("fb29e538"), "--new-cluster" in places["n1"], []
    (cluster.folder / "stamped").touch()

    async def start(name, code):
        serve(cluster, name, code, "--actors=releases.backlog", *places[name])
        await cluster.ready(name)

    def stamped():
        return [*map(int, (cluster.folder / "stamped").read_text(encoding="ascii").split())]

    async def fill():
        for _ in range(max(4, (DEPTH - len(runs) + len(stamped())) // 5)):
            numbers = range(len(runs), len(runs) + 5)
            runs.extend(await asyncio.gather(*(client.launch(client.actor(Letter, n).send, n) for n in numbers)))

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    async def has_new_entries():
        return any(b"actors.v5" in file.read_bytes() for file in cluster.folder.glob("n*.orbit/raft/*"))

    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if has_raft:
        await cluster.until("all nodes vote", all_vote)
    async with OrbitClient([*map(cluster.url, cluster.ports)], request_timeout=PATIENCE) as client:
        for name in cluster.ports:
            await fill()
            await asyncio.gather(fill(), cluster.stop(name))
            assert not await has_new_entries()
            await start(name, NEW)
        await fill()
        if has_raft:
            await cluster.until("entries have their new version", has_new_entries)
        await fill()
        assert len(set(stamped())) == len(stamped()) < len(runs) - 100
        asyncio.get_running_loop().call_later(0.02, cluster.nodes.pop("n1").kill)
        await fill()
        (cluster.folder / "hurry").touch()
        assert [await run.result(PATIENCE) for run in runs] == [-number for number in range(len(runs))]
        assert len([run async for run in client.runs(Letter.send)]) == len(runs)
    assert len(stamped()) <= len(runs) + CONCURRENCY  # the kill may repeat the steps that were running
    await cluster.finish()
