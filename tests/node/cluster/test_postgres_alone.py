"""Nodes whose directory is in a real PostgreSQL. test_postgres_faults.py has the same with processes."""

import asyncio
import time
from contextlib import suppress
from itertools import pairwise

import pytest

from orbit_lite import OrbitNode, actor, workflow
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.node import NodeConfig
from orbit_lite.node.admin.doctor.checks import examine
from orbit_lite.security.security_config import SecurityConfig
from orbit_lite.testing.postgres import LocalPostgres
from tests.helpers.counter import Count
from tests.helpers.nodes import Cluster, ready
from tests.helpers.pgbouncer import pooling
from tests.helpers.postgres import make_standby, url_of
from tests.helpers.waiting import until  # a fixture
from tests.node.cluster.witnesses import Witness, homes, no_cold_start  # noqa: F401  # a fixture


@pytest.fixture
async def start():
    async with Cluster(actors=[Account, Witness], failover_timeout=12) as cluster:
        yield lambda url, node_id=None, **settings: cluster.start(
            node_id, **{"state": url, "directory": url} | settings
        )


def test_the_password_is_never_shown():
    assert "hunter2" not in repr(NodeConfig(directory="postgres://orbit:hunter2@db/shop"))
    for setting in ("directory", "state"):
        for start in ("postgresql://", "postgresql:/", "postgresql//", "postgres:"):
            with pytest.raises(ConfigurationError, match="@db/shop") as raised:
                NodeConfig(**{setting: f"{start}orbit:hunter2@db/shop?sslmode=maybe"})
            assert "hunter2" not in str(raised.value)


async def test_a_name_that_the_database_cannot_hold_stops_the_start(start, postgres):
    postgres.sql("CREATE DATABASE latin ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0")
    url = postgres.url.removesuffix("postgres") + "latin"
    with pytest.raises(ConfigurationError, match=r"cannot hold the name of this node .* node_id in ASCII"):
        await start(url, node_id="東京")
    await ready(await start(url, node_id="zürich"))


async def test_a_node_without_its_database_is_not_ready_and_says_why():
    pytest.importorskip("pg8000")
    async with OrbitNode(port=0, directory="postgresql://orbit:hunter2@127.0.0.1:1/shop") as node:
        await until(lambda: "refused" in str(node.readiness().problems))
        [problem] = [problem for problem in node.readiness().problems if "refused" in problem]
        assert problem.startswith("the directory at postgresql://127.0.0.1:1/shop")
        assert "hunter2" not in problem
        assert node.readiness().is_live


@pytest.mark.quick
@pytest.mark.gate
async def test_all_nodes_are_replaced_behind_pgbouncer_with_tls_and_no_transfer_fails(start, postgres, authority):
    async def deploy(name):
        issued = authority.issue(f"orbit://default/{name}?roles=node")
        security = SecurityConfig(certificate=issued.certificate, key=issued.key, roots=issued.roots)
        node = await start(url, node_id=name, security=security)
        await ready(node)
        nodes.append(node)

    async def pay():
        paid = 0
        while not is_deployed.is_set() or paid < 8:
            await nodes[-1].transact(transfer, nodes[-1], "bank", f"customer-{paid % 8}", 1)
            paid += 1
        return paid

    nodes, is_deployed = [], asyncio.Event()
    with pooling(postgres) as pooler:
        url = pooler.url("several")
        await deploy("old-1")
        await deploy("old-2")
        await nodes[0].actor(Account, "bank").credit(1_000_000)
        paying = asyncio.create_task(pay())
        for name in ("new-1", "new-2"):
            await deploy(name)
            old = nodes.pop(0)
            await old.drain()  # as at SIGTERM
            await old.stop()
        is_deployed.set()
        paid = await paying
        assert sum([await nodes[0].actor(Account, f"customer-{number}").balance() for number in range(8)]) == paid
        assert await nodes[1].actor(Account, "bank").balance() == 1_000_000 - paid
        assert {home for home, _ in await homes(nodes[0])} == {"new-1", "new-2"}
        assert all(node.url.startswith("https:") and not node.config.raft for node in nodes)
        await asyncio.gather(*(node.stop() for node in nodes))


@pytest.mark.slow
async def test_a_node_with_the_address_of_a_member_waits_and_harms_nobody(start, database_url):
    """Two containers that keep the default `bind` both say that they are at 127.0.0.1:50051."""
    first = await start(database_url, node_id="first")
    await ready(first)
    second = await start(database_url, node_id="second", advertise=first.url)
    await until(lambda: "(default:first) is a member with the same address" in str(second.readiness().problems))
    assert {home for home, _ in await homes(first)} == {"first"}
    await first.stop()
    await ready(second)


async def test_the_doctor_misses_no_node_that_has_stopped_properly(start, database_url):
    staying, leaving = [await start(database_url, node_id=name) for name in ("staying", "leaving")]
    await staying.wait_for_members(2)
    await leaving.stop()
    await until(lambda: not staying.directory.members()[1].reachable)
    assert [found for found in examine(await see(staying.url, 30)) if "leaving" in found.evidence] == []


@pytest.mark.slow
async def test_a_lone_node_keeps_its_lease_at_a_breakpoint(start, database_url):
    pauses = []

    @actor("Debugged")
    class Debugged:
        async def pause(self) -> None:
            pauses.append(self.context.epoch)
            time.sleep(4)  # noqa: ASYNC251  # a whole lease

        @workflow
        async def run(self) -> None:
            await self.context.step("pause", self.pause)

    node = await start(database_url, actors=[Debugged], failover_timeout=4)
    await node.actor(Debugged, 0, timeout=30).run()
    assert (len(pauses), node.directory.session.leases_lost) == (1, 0)


@pytest.mark.crash
@pytest.mark.usefixtures("postgres")
async def test_no_node_loses_its_lease_in_an_outage_that_outlasts_the_leases_in_the_database(start):
    """The database keeps a lease for 10 s, and a node runs its actors for 16 s after a renewal."""
    with LocalPostgres(fsync="off") as server:
        nodes = [await start(server.url, failover_timeout=20) for _ in range(3)]
        await ready(*nodes)
        before = await homes(nodes[0])
        renewed = [node.directory.session.renewed_at for node in nodes]
        for node in nodes:
            node.directory.session.announce()
        await until(lambda: all(node.directory.session.renewed_at not in renewed for node in nodes))
        server.kill()
        await asyncio.sleep(10.5)
        await asyncio.to_thread(server.start)
        back = asyncio.get_running_loop().time()
        await until(lambda: all(node.directory.session.renewed_at > back for node in nodes))
        assert [node.directory.session.leases_lost for node in nodes] == [0, 0, 0]
        assert await homes(nodes[1]) == before
        await asyncio.gather(*(node.stop() for node in nodes))


@actor("Ticket")
class Ticket:
    state: Count

    async def draw(self) -> tuple[int, int, float]:
        self.state.value += 1
        return self.state.value, self.context.epoch, time.monotonic()


@pytest.mark.usefixtures("postgres")
@pytest.mark.slow
async def test_a_standby_that_has_lost_a_member_and_its_commits_never_gives_an_actor_two_nodes(start):
    async def draw(node, key):
        while len(late[key]) < 10:
            is_late = is_promoted
            with suppress(OrbitError):
                ticket = await node.actor(Ticket, key).draw()
                drawn[key].append(ticket)
                if is_late:
                    late[key].append(ticket[0])
            await asyncio.sleep(0.05)

    keys, is_promoted = range(8), False
    drawn, late = {key: [] for key in keys}, {key: [] for key in keys}
    with LocalPostgres(fsync="off") as primary, LocalPostgres(fsync="off") as standby:
        standby.kill()
        settings = {"actors": [Ticket], "failover_timeout": 3}
        known = await start(url_of(primary, standby), **settings)
        await known.actor(Ticket, "first").draw()
        await asyncio.to_thread(make_standby, standby, primary, is_streaming=False)
        forgotten = await start(url_of(primary, standby), **settings)
        await known.wait_for_members(2)
        drawing = asyncio.gather(*(draw(node, key) for node in (known, forgotten) for key in keys))
        await until(lambda: forgotten.actors.count() and all(drawn.values()))
        primary.kill()
        is_promoted = True
        await asyncio.to_thread(standby.sql, "SELECT pg_promote()")
        await drawing
        for key in keys:
            assert len(set(late[key])) == len(late[key])  # two activations would hand out the same numbers
            epochs = [epoch for _, epoch, _ in sorted(drawn[key], key=lambda ticket: ticket[2])]
            assert all(earlier <= later for earlier, later in pairwise(epochs))  # they never ran by turns
            assert (await known.actor(Ticket, key).draw())[0] > max(late[key])
        await asyncio.gather(known.stop(), forgotten.stop())
