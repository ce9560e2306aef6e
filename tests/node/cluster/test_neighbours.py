"""A cluster keeps to itself beside its copies, and a member has actors only while it is of use to them."""

import asyncio
import re
import uuid
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from orbit_lite import OrbitClient, actor, workflow
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.directory.etcd.keys import member_key
from orbit_lite.errors import ClusterError, Executed
from orbit_lite.model import AddressableReference, InvocationRequest
from orbit_lite.model.shards import shard_id
from orbit_lite.node.admin.doctor.checks import examine
from orbit_lite.node.cluster.database import _CREATE
from tests import needs
from tests.actors.store.postgres.faults import Link
from tests.helpers.nodes import Cluster, ready
from tests.helpers.postgres import role_for
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow

KEYS = [f"user-{number}" for number in range(16)]
CREDIT = InvocationRequest(AddressableReference.of("Account", "ann"), "credit", "[5]")


@pytest.fixture
async def start():
    def start(url=None, node_id=None, **settings):
        database = {"state": url, "directory": url, "failover_timeout": 4} if url else {}
        return cluster.start(node_id, **database | settings)

    async with Cluster(actors=[Account]) as cluster:
        yield start


async def credit_all(node, cents):
    return set(await asyncio.gather(*(node.actor(Account, key, timeout=90).credit(cents) for key in KEYS)))


async def assert_refused(sender, receiver_id, reason):
    with pytest.raises(ClusterError, match=reason) as refusal:
        await sender.peers.invoke(receiver_id, CREDIT)
    assert refusal.value.executed is Executed.NO


# ---------------------------------------------------------------- copies, and addresses that pass on


@pytest.mark.parametrize("release", ["this", "earlier"])
async def test_a_node_on_a_restored_dump_leaves_production_alone(start, postgres, database_url, release):
    production = await start(database_url)
    if release == "earlier":  # it neither has a membership token, nor checks one
        production._membership_token = ""
        production._hosting.routes.membership.check = lambda _: None
    await credit_all(production, 100)
    schema = database_url.rpartition("=")[2]
    copy_url = postgres.url.removesuffix("postgres") + schema

    def copy():
        postgres.sql(f"CREATE DATABASE {schema}")
        postgres._run("pg_dump", f"--schema={schema}", f"--file={schema}", postgres.url)
        postgres._run("psql", "-X", f"--file={schema}", copy_url)

    await asyncio.to_thread(copy)
    staging = await start(f"{copy_url}?schema={schema}")
    assert await credit_all(staging, 5) == {105}
    assert {await production.actor(Account, key).balance() for key in KEYS} == {100}


async def test_a_member_in_a_copy_of_etcd_is_not_called(etcd_url, database_url, start):
    production = await start(database_url, directory=f"{etcd_url}/production")
    await ready(production)
    staging = await start(directory=f"{etcd_url}/staging", actors=[])
    entry, _ = await production.directory.session.store.read(member_key(production.node_id))
    store = staging.directory.session.store
    await store.swap(entry.key, 0, entry.value, await store.grant(60))
    await assert_refused(staging, production.node_id, "does not know the caller")
    assert await production.actor(Account, "ann").balance() == 0


@pytest.mark.parametrize("kind", ["postgres", "raft"])
async def test_a_namesake_of_another_cluster_at_a_members_address_runs_no_call(
    start, database_url, tmp_path, reserve_port, kind
):
    async def start_in(cluster, name, joins=None, **settings):
        if kind == "postgres":
            return await start(f"{database_url}_{cluster}", node_id=name, **settings)
        joining = {"join": [joins.url]} if joins else {"new_cluster": True}
        return await start(node_id=name, data_dir=tmp_path / f"{cluster}-{name}", **joining, **settings)

    port = reserve_port()
    first = await start_in("ours", "a")
    second = await start_in("ours", "b", first, port=port)
    await ready(first, second)
    await first.wait_for_members(2)
    async with OrbitClient(first.url) as client, OrbitClient(first.url) as payer:
        for caller in (client, payer):
            homes = caller._nodes.homes
            while not any(way.away_until == 0 and not way.is_entrance for way in homes.of_actor.values()):
                await credit_all(caller, 1)
        [balance] = await credit_all(first, 1)
        await second.drain()
        await second.stop()
        founder = await start_in("theirs", "c")  # a lone founder would stop, because our cluster counts it
        namesake = await start_in("theirs", "b", founder, port=port)
        await ready(namesake)
        await assert_refused(first, second.node_id, "meant for another node")
        assert await credit_all(client, 1) == {balance + 1}
        for key in KEYS:
            await payer.transact(transfer, payer, key, "shop", 1)
    assert namesake.actors.count() == 0


@needs.fork
@pytest.mark.parametrize("kind", ["postgres", "raft"])
async def test_the_port_of_a_shard_knows_the_membership_tokens(start, database_url, tmp_path, kind):
    if kind == "postgres":
        sharded = await start(database_url, shards=2)
        caller = await start(database_url, actors=[])
    else:
        sharded = await start(data_dir=tmp_path / "a", new_cluster=True, shards=2)
        caller = await start(data_dir=tmp_path / "b", join=[sharded.url], actors=[])
    assert await credit_all(caller, 1) == {1}
    await until(lambda: caller._hosting.routes._port(sharded.node_id, 1).is_usable())
    shard = shard_id(sharded.node_id, 1)
    assert int(await caller.peers.invoke(shard, CREDIT)) == 5
    caller._membership_token = caller._membership_token and "unknown"
    caller._hosting.routes.membership.founding = lambda: "another"
    caller._hosting.routes.membership.update()
    caller.pool._renew_metadata()
    await assert_refused(caller, shard, "does not know the caller|meant for another node")


# ---------------------------------------------------------------- members that are of no use


async def test_a_node_without_a_connection_for_writing_joins_only_once_it_has_one(start, postgres, database_url):
    role, url = role_for(postgres, database_url, 5)
    first = await start(url)
    await ready(first)
    second = await start(url)
    await until(lambda: "too many connections" in str(second.readiness().problems))
    assert await credit_all(first, 1) == {1}
    assert first.actors.count() == len(KEYS)
    postgres.sql(f"ALTER ROLE {role} CONNECTION LIMIT 6")
    await ready(second)


@pytest.mark.parametrize("kind", ["postgres", "raft"])
async def test_a_node_gives_up_its_actors_only_if_another_one_can_save_them(start, database_url, tmp_path, kind):
    async with Link(database_url) as first_link, Link(database_url) as second_link:
        if kind == "postgres":
            first = await start(database_url, state=first_link.url)
            second = await start(database_url, state=second_link.url)
        else:
            first = await start(state=first_link.url, data_dir=tmp_path / "a", new_cluster=True)
            second = await start(state=second_link.url, data_dir=tmp_path / "b", join=[first.url])
        await ready(first, second)
        await until(lambda: len(first.directory.hosts_of("Account")) == 2)
        await credit_all(first, 1)
        first_link.cut()
        second_link.cut()
        await asyncio.sleep(9)  # a node gives up after 8 s
        assert not first._lacks_records
        assert not second._lacks_records
        first_link.mend()
        await until(lambda: list(first.directory.hosts_of("Account")) == [first.node_id])
        assert await credit_all(first, 1) == {2}
        assert second.actors.count() == 0
        second_link.mend()
        await until(lambda: len(first.directory.hosts_of("Account")) == 2)
        await second.stop()
        await first.stop()


async def test_a_node_that_the_others_cannot_reach_says_so(start, database_url, reserve_port, caplog):
    first = await start(database_url)
    await ready(first)
    address = f"127.0.0.1:{reserve_port()}"
    hidden = await start(database_url, advertise=address)
    problem = f"other members cannot reach this node at http://{address}: correct --advertise"
    await until(lambda: problem in str(hidden.readiness().problems))
    assert caplog.text.count("other members cannot reach") == caplog.text.count(problem) == 1


# ---------------------------------------------------------------- ordinary operation


async def test_a_replica_starts_without_a_warning_while_another_creates_the_lease(
    start, postgres, database_url, caplog
):
    from pg8000.native import Connection

    schema = database_url.rpartition("=")[2]
    postgres.sql(f"CREATE SCHEMA {schema}")
    server = urlsplit(postgres.url)
    waiting = f"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid' AND query ~ '{schema}'"
    with Connection(server.username, server.hostname, port=server.port, password=server.password) as rival:
        rival.run("BEGIN")
        rival.run(_CREATE.replace("$schema", schema))
        starting = asyncio.create_task(start(database_url))
        await until(lambda: int(postgres.sql(waiting)))
        rival.run("COMMIT")
    await starting
    assert "durable actors wait" not in caplog.text


async def test_the_doctor_misses_no_crashed_node_that_was_replaced(start, database_url, reserve_port):
    port = reserve_port()
    staying = await start(database_url)
    crashed = await start(database_url, node_id="crashed", port=port)
    await ready(staying, crashed)
    crashed.directory.session.leave = lambda: asyncio.sleep(0)  # no goodbye
    await crashed.stop()
    await ready(await start(database_url, port=port), staying)
    findings = examine(await see(staying.url, 30))
    assert [found for found in findings if "crashed" in found.evidence] == []


@actor("Order")
class Order:
    @workflow
    async def fulfil(self) -> int:
        await self.context.sleep(0.01)
        return await self.context.step("pay", self.context.actor(Account, "ann").credit, 1)


@pytest.mark.gate
async def test_the_documented_sql_gives_a_role_all_that_it_needs(start, postgres, database_url):
    await (await start(state=database_url)).stop()
    role = f"role_{uuid.uuid4().hex}"
    postgres.sql(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT 3")
    for page in (
        "reference/postgresql.md",
        "cluster/postgresql.md",
        "reference/etcd-keys.md",
        "cluster/upgrade-older.md",
    ):
        text = (Path(__file__).parents[3] / "docs" / page).read_text(encoding="utf-8")
        for script in re.findall(r"```text\n([A-Z]{5}[^`]*;)\n```", text):
            postgres.sql(script.replace("orbit_default", database_url.rpartition("=")[2]).replace("orbit;", f"{role};"))
    node = await start(database_url.replace("postgres@", f"{role}@"), actors=[Account, Order])
    assert await node.actor(Order, 7, timeout=60).fulfil() == 1
