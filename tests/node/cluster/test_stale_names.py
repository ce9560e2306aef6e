"""A node's connections for calls and for leases leave the wrong node, once a stale name has become right."""

import asyncio
from contextlib import suppress

import pytest
from grpclib.const import Cardinality

from orbit_lite import NodeId
from orbit_lite.cli.demo.bank import Account
from orbit_lite.directory.replicated.leases import Testify as Question
from orbit_lite.directory.replicated.service import Witnesses
from orbit_lite.errors import OrbitError
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.services import AdminClient
from tests.helpers.name_server import HOSTS, MOVED, NEEDS_NAMES, names  # noqa: F401
from tests.helpers.nodes import Cluster, ready
from tests.helpers.waiting import until

pytestmark = NEEDS_NAMES


async def who_answers(channel):
    with suppress(OrbitError):
        found = await DiagnosisClient(channel).examine(thoroughly=False)
        return NodeId.parse(found.node_id)


@pytest.fixture
async def start(tmp_path, reserve_port, names):  # noqa: F811
    port = reserve_port()
    async with Cluster(actors=[Account], port=port) as cluster:

        async def start(name, host, seeds=(), **settings):
            if seeds:
                settings["seed_nodes"] = {NodeId(seed[0]): f"http://{seed}:{port}" for seed in seeds}
            place = {"bind": host, "advertise": f"{name}:{port}", "data_dir": tmp_path / host}
            return await cluster.start(name[0], **place | settings)

        yield start


@pytest.mark.parametrize(
    "stranger",
    ["another member", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("a namesake", "another cluster"))],
)
@pytest.mark.parametrize("link", ["calls", "leases"])
async def test_a_link_of_a_node_leaves_a_stranger(start, names, link, stranger):  # noqa: F811
    a = await start("a.test", HOSTS["a.test"], new_cluster=True)
    b = await start("b.test", HOSTS["b.test"], join=[a.url])
    await ready(a, b)
    if stranger == "another member":
        wrong = a
    else:
        cluster = {"cluster_id": "another"} if stranger == "another cluster" else {}
        wrong = await start("c.test", HOSTS["c.test"], new_cluster=True, **cluster)
    witnesses = Witnesses(a.pool, a.consensus, lambda: {b.node_id: b.url}, timeout=10)
    channel = a.pool.channel(b.url, retry=False)

    async def is_witness_reached():
        with suppress(OrbitError):
            return await witnesses.ask(b.node_id, Question(a.node_id, 1, 1))

    async def is_pool_right():
        with suppress(OrbitError):
            await AdminClient(channel).nodes()
        return await who_answers(channel) == b.node_id

    names["b.test"] = HOSTS["a.test" if wrong is a else "c.test"]
    is_right = is_witness_reached if link == "leases" else is_pool_right
    while await is_right():  # a dial may have been under way
        a.pool.give_up(b.url, "as after a restart of b")
        witnesses.close()
        await asyncio.sleep(0.05)
    names.update(HOSTS)
    await until(is_right, every=0.05, within=15)
    witnesses.close()


@pytest.mark.slow
async def test_nodes_without_raft_find_each_other_after_their_names_were_swapped(start, names, caplog):  # noqa: F811
    names.update(MOVED)
    nodes = []
    for name, host in HOSTS.items():
        nodes.append(await start(name, host, seeds=[other for other in HOSTS if other != name], announce_interval=0.2))
    await until(lambda: "announcement to" in caplog.text)
    names.update(HOSTS)
    async with asyncio.timeout(40):
        for node in nodes:
            await node.wait_for_members(3)
            for other in nodes:
                channel = node.pool.channel(other.url)
                while other is not node and await who_answers(channel) != other.node_id:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)


async def test_announcements_keep_the_connection_to_a_seed_that_is_another_name_of_a_node(start, names):  # noqa: F811
    names["alias.test"] = HOSTS["a.test"]
    a = await start("a.test", HOSTS["a.test"], data_dir=None)
    seed = a.url.replace("a.test", "alias.test")
    b = await start("b.test", HOSTS["b.test"], data_dir=None, seed_nodes=[seed])
    await b.wait_for_members(2)
    watch = "/grpc.health.v1.Health/Watch"

    async with b.pool.channel(seed).request(watch, Cardinality.UNARY_STREAM, bytes, bytes) as stream:
        await stream.send_message(b"", end=True)
        serving = await stream.recv_message()
        await b._wiring.membership._announcer.announce_now(30)
        await a.drain()

        assert await stream.recv_message() not in (serving, None)
        await stream.cancel()
