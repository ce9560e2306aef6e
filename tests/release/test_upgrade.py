"""Clusters of the last release are upgraded node by node under load, and rolled back: `nox -s upgrade`.

Nodes and clients are processes. The released ones run the code from git's history.
"""

import asyncio

import pytest

from orbit_lite import OrbitClient, OrbitError
from releases import keepers
from tests.release.cluster import HELD, LAST, NEW, PATIENCE, cluster, places, serve, start_ledger

__all__ = ["cluster", "places"]  # fixtures

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(1200)]


async def roll(cluster, old, options, has_raft):
    """Upgrade all nodes under load, and roll one back in between. Roll n1 back at the end, and leave it so."""
    await cluster.progress(kinds=5)
    for number, (name, code) in enumerate(
        [("n3", NEW), ("n2", NEW), ("n3", old), ("n1", NEW), ("n3", NEW), ("n1", old)]
    ):
        await cluster.stop(name)
        await cluster.progress(kinds=5, calls=3)
        held = HELD if code is NEW else {}  # else the way back would end
        serve(cluster, name, code, *options[name], **held)
        await cluster.ready(name)
        other = old if code is NEW else NEW  # the command line of the other version
        if has_raft and number in (0, 2):  # first a new node leads old ones, then an old node leads a new one
            await cluster.command(other, "raft", "transfer", name)
        await cluster.command(other, "rebalance")
        await cluster.progress(kinds=5)
    await cluster.finish()


async def test_a_cluster_with_raft_and_certificates(code_of, cluster):
    old, cluster.scheme = code_of(LAST), "https"
    cluster.credentials = ("--cluster-file", "n1.orbit/cluster.pem")
    options = {"n1": ("--new-cluster",)}
    serve(cluster, "n1", old, *options["n1"])
    await cluster.ready("n1")
    token = (await cluster.command(old, "invite"))["token"]
    for name in ("n2", "n3"):
        options[name] = ("--join", f"{token}@127.0.0.1:{cluster.ports['n1']}")
        serve(cluster, name, old, *options[name])
        await cluster.ready(name)

    await cluster.until_all_vote(old)
    await cluster.command(old, "cert", "export", "client.pem")
    cluster.start_clients(old, "releases.bank", "client.pem")
    await roll(cluster, old, options, has_raft=True)


async def test_a_cluster_on_etcd_and_postgresql(code_of, etcd_url, database_url, cluster):
    old = code_of(LAST)
    options = dict.fromkeys(cluster.ports, ("--directory", etcd_url, "--state", database_url))
    for name in cluster.ports:
        serve(cluster, name, old, *options[name])
    for name in cluster.ports:
        await cluster.ready(name)
    cluster.start_clients(old, "releases.bank")
    await roll(cluster, old, options, has_raft=False)


@pytest.mark.parametrize(
    "places", [pytest.param("raft", marks=pytest.mark.gate), "postgresql", "postgresql-alone"], indirect=True
)
async def test_collections_queries_events_and_open_runs_roll_up_and_back(places, code_of, cluster):
    held, load, kinds = dict(HELD), "releases.couriers", 5
    actors = [f"--actors={load}", "--actors=releases.shop"]

    async def start(name, code):
        variables = held if code is NEW else {}  # a release refuses its own number
        serve(cluster, name, code, *actors, *places[name], **variables)
        await cluster.ready(name)

    old = code_of(LAST)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if "--new-cluster" in places["n1"]:
        await cluster.until_all_vote(old)
    cluster.start_clients(old, load)
    await cluster.progress(kinds, calls=6)
    for code in (NEW, old):
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, code)
            await cluster.progress(kinds, calls=2)
    if "--new-cluster" in places["n1"]:  # now for good: the new formats begin under load
        held.clear()
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, NEW)
        await cluster.progress(kinds, calls=4)
    await cluster.finish()


@pytest.mark.parametrize("places", ["raft", "postgresql"], indirect=True)
async def test_no_call_with_a_key_counts_twice_in_a_roll_up_and_back_and_up_for_good(places, code_of, cluster):
    async def start(name, code, **variables):
        serve(cluster, name, code, *places[name], actors="releases.keys", **variables)
        await cluster.ready(name)

    old = code_of(LAST)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if "--new-cluster" in places["n1"]:
        await cluster.until_all_vote(old)
    cluster.start_clients(old, "releases.keys")
    await cluster.progress(kinds=3, calls=2)
    for code, variables in ((NEW, HELD), (old, {}), (NEW, {})):
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, code, **variables)
            await cluster.progress(kinds=3, calls=2)
    await cluster.finish()
    async with OrbitClient(cluster.url("n1"), request_timeout=PATIENCE) as client:
        parcels = [client.actor("Parcel", name) for name in ("ann", "bob")]
        assert [await parcel.invoke("ship", "tea", False, idempotency_key="one") for parcel in parcels] == [1, 2]


@pytest.mark.parametrize("places", ["raft"], indirect=True)
async def test_actors_that_keep_messages_upgrade_as_the_manual_says(places, code_of, cluster):
    async def start(name, code):
        if name in cluster.nodes:
            await cluster.stop(name)
        held = HELD if code is NEW else {}
        serve(cluster, name, code, *places[name], actors="releases.keepers.actors", KEEPERS_LACK="", **held)
        await cluster.ready(name)

    async def keep(code, key, *verbs, **variables):
        arguments = ("releases.keepers", cluster.url("n1"), key, *verbs)
        await asyncio.to_thread(keepers.run, cluster.folder, *arguments, code=code, KEEPERS_LACK="", **variables)

    old = code_of(LAST)
    keepers.generate(cluster.folder, old)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    await cluster.until_all_vote(old)
    await keep(old, "a", "begin")
    for name in cluster.ports:
        await start(name, NEW)
        await cluster.command(NEW, "rebalance")
        await keep(old, "a", "visit", KEEPERS_IMPORT="first")
        await keep(NEW, "a", "read")
    report = await cluster.command(NEW, "actors", "check", "--actors=releases.keepers.actors")
    assert report["findings"] == []
    await keep(NEW, "a", "finish")
    await cluster.finish()


async def test_old_and_new_nodes_without_raft_agree_where_actors_live(code_of, cluster):
    async def homes(name):
        async with OrbitClient(cluster.url(name)) as client:
            return tuple([await client.actor("Teller", key).invoke("home") for key in (*range(15), *"abcdefghijklmno")])

    async def agree():
        try:
            answers = {await homes(name) for name in cluster.ports}
        except OrbitError as error:
            print(error)
            return False
        return len(answers) == 1 and set(answers.pop()) == set(cluster.ports)

    old = code_of(LAST)
    await asyncio.gather(*(start_ledger(cluster, name, old) for name in cluster.ports))
    for restarts in ({"n1": NEW}, {"n3": NEW}, {"n1": old}):
        for name, code in restarts.items():
            await cluster.stop(name)
            await start_ledger(cluster, name, code)
        await cluster.until("all nodes name the same homes", agree)
    await cluster.finish()
