"""Real nodes of older releases: this version refuses to run beside them, and opens their data after a full stop."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import OrbitClient
from releases import RELEASES, VERSIONS
from releases.bank import Archive
from tests.release.cluster import HELD, NEW, PATIENCE, cluster, places, serve, start_ledger

__all__ = ["cluster", "places"]  # fixtures

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(1200)]

ADVICE = "stop all nodes, upgrade them all"


async def expect_refusal(cluster, name, advice=ADVICE):
    assert await asyncio.to_thread(cluster.nodes.pop(name).wait, PATIENCE) != 0
    log = cluster.log(name)
    assert advice in log
    (cluster.folder / f"{name}.log").unlink()


@pytest.mark.parametrize(
    ("places", "commit"),
    [("raft", RELEASES[-2]), ("raft", "dac528ec"), ("postgresql", "dac528ec"), ("postgresql-alone", "2d038c75")],
    indirect=["places"],
)
async def test_a_roll_is_refused_and_a_full_stop_works_though_a_member_stays_dead(places, commit, code_of, cluster):
    async def start(code, *names):
        for name in names:
            serve(cluster, name, code, *places[name])
        for name in names:
            await cluster.ready(name)

    async def add():
        async with OrbitClient(cluster.url("n1"), request_timeout=PATIENCE) as client:
            return [await client.actor(Archive, key).add(2) for key in range(6)]

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    old = code_of(commit)
    await start(old, *cluster.ports)
    if "--new-cluster" in places["n1"]:
        await cluster.until("all nodes vote", all_vote)
    assert await add() == [2] * 6

    await cluster.stop("n3")
    serve(cluster, "n3", NEW, *places["n3"])
    await expect_refusal(cluster, "n3")

    for name in ("n1", "n2"):  # their records stay behind
        cluster.nodes[name].kill()
        await asyncio.to_thread(cluster.nodes.pop(name).wait)
    await start(NEW, "n1", "n3")
    assert await add() == [4] * 6
    await cluster.finish()


@pytest.mark.parametrize("places", ["raft"], indirect=True)
async def test_the_last_release_must_drop_its_compatible_with_before_a_roll(places, code_of, cluster):
    async def start(name, code, **variables):
        serve(cluster, name, code, *places[name], **variables)
        await cluster.ready(name)

    async def add():
        async with OrbitClient(cluster.url("n1"), request_timeout=PATIENCE) as client:
            return [await client.actor(Archive, key).add(2) for key in range(6)]

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    old = code_of(RELEASES[-1])
    for name in cluster.ports:
        await start(name, old, ORBIT_COMPATIBLE_WITH=VERSIONS[RELEASES[-2]])
    await cluster.until("all nodes vote", all_vote)
    assert await add() == [2] * 6

    await cluster.stop("n3")
    serve(cluster, "n3", NEW, *places["n3"], **HELD)
    await expect_refusal(cluster, "n3", "without that setting")

    await start("n3", old)
    for name, code, variables in [("n1", old, {}), ("n2", old, {}), ("n3", NEW, HELD)]:
        await cluster.stop(name)
        await start(name, code, **variables)
    assert await add() == [4] * 6
    await cluster.finish()


async def test_a_raft_cluster_of_the_first_release_is_refused_and_goes_on_after_a_full_stop(code_of, cluster):
    async def start(name, code):
        joins = {"ORBIT_RAFT_JOIN": cluster.url("n1") if code is NEW else "true"} if name == "n3" else {}
        await start_ledger(cluster, name, code, ORBIT_RAFT="true", ORBIT_DATA_DIR=name, **joins)

    old = code_of(RELEASES[0])
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    await cluster.command(old, "raft", "add", "n3", cluster.url("n3"))
    await cluster.stop("n3")
    with suppress(AssertionError):  # it ends before it is ready
        await start("n3", NEW)
    await expect_refusal(cluster, "n3")

    for name in ("n1", "n2"):
        cluster.nodes[name].kill()
        await asyncio.to_thread(cluster.nodes.pop(name).wait)
        (cluster.folder / f"{name}.log").unlink()  # that release has taken the store of n3 for a lost one
    await asyncio.gather(*(start(name, NEW) for name in cluster.ports))
    cluster.start_clients(NEW, "releases.ledger")
    for name in cluster.ports:
        await cluster.progress(kinds=1)
        await cluster.stop(name)
        await start(name, NEW)
    await cluster.progress(kinds=1)
    await cluster.finish()
