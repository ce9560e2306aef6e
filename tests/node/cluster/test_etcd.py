"""Nodes whose directory is in a real etcd."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import subprocess
import time
import urllib.request
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.directory.etcd.directory import EtcdDirectory
from orbit_lite.directory.etcd.ports import Answer
from orbit_lite.directory.etcd.service import DirectoryPeerClient
from orbit_lite.directory.etcd.tables import Table
from orbit_lite.errors import AuthenticationError, ConfigurationError, Executed, OrbitError
from orbit_lite.etcd import Etcd
from orbit_lite.model import AddressableReference
from orbit_lite.model.shards import shard_of
from orbit_lite.node import NodeConfig
from orbit_lite.node.admin.doctor.checks import Verdict, examine
from orbit_lite.rpc import Channel, ConnectionPool
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from orbit_lite.security.security_config import SecurityConfig
from orbit_lite.testing.etcd import LocalEtcd, find_etcd
from tests.helpers.nodes import Cluster, ready
from tests.helpers.waiting import until
from tests.node.cluster.witnesses import Witness, homes, no_cold_start

__all__ = ["no_cold_start"]  # fixtures

pytestmark = [pytest.mark.slow, pytest.mark.repeated(by="interop")]

#: For tests that must wait for a lease.
SHORT = {"lease_duration": 6, "announce_interval": 1}


def cluster_on(etcd: LocalEtcd) -> Cluster:
    return Cluster(directory=etcd.url, actors=[Witness])


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[LocalEtcd]:
    if find_etcd() is None:
        pytest.skip("etcd is not installed")
    async with LocalEtcd(tmp_path / "etcd", election_timeout=0.1) as server:
        yield server


@pytest.fixture
async def cluster(server: LocalEtcd) -> AsyncIterator[Cluster]:
    async with cluster_on(server) as cluster:
        yield cluster


def test_the_password_of_etcd_is_never_shown() -> None:
    assert "hunter2" not in repr(NodeConfig(directory="etcd://root:hunter2@a,b"))
    for url in ("http://root:hunter2@a", "etcd://root:hunter2@a:port"):
        with pytest.raises(ConfigurationError, match="etcd://") as raised:
            NodeConfig(directory=url)
        assert "hunter2" not in str(raised.value)


async def test_a_node_without_raft_and_database_refuses_durable_actors() -> None:
    with pytest.raises(ConfigurationError, match=r"Account has a durable `state`.*--state postgresql"):
        await OrbitNode(port=0, directory="etcd://127.0.0.1:1", actors=[Account]).start()


async def test_a_node_without_etcd_is_not_ready_and_the_doctor_says_why() -> None:
    async with OrbitNode(port=0, directory="etcd://root:hunter2@127.0.0.1:1") as node:
        assert "the directory at etcd://127.0.0.1:1" in node.readiness().problems[0]
        assert node.readiness().is_live
        assert ("etcd", Verdict.BAD) in [(found.check, found.verdict) for found in examine(await see(node.url, 30))]
        async with Channel.from_url(node.url) as client:
            with pytest.raises(OrbitError, match="only nodes"):
                await client.unary_unary("/orbit.lite.DirectoryPeer/Vacate", b"", bytes, timeout=30)


async def test_a_bank_on_raft_changes_to_etcd_and_postgresql_with_its_money(
    cluster: Cluster, database_url: str, tmp_path: Path
) -> None:
    async with OrbitNode(port=0, node_id="a", data_dir=tmp_path / "a", actors=[Account]) as node:
        await node.actor(Account, "alice").credit(100)
    async with await cluster.start("a", data_dir=tmp_path / "a", state=database_url, actors=[Account]) as node:
        await ready(node)
    async with await cluster.start("b", state=database_url, actors=[Account]) as node:
        assert await node.actor(Account, "alice").balance() == 100


async def test_a_paused_node_keeps_its_lease_until_another_registers(
    cluster: Cluster, server: LocalEtcd, database_url: str
) -> None:
    pauses = []

    @actor("Debugged")
    class Debugged:
        async def pause(self) -> None:
            pauses.append(self.context.epoch)
            time.sleep(4)  # noqa: ASYNC251  # a whole lease

        @workflow
        async def run(self) -> None:
            await self.context.step("pause", self.pause)

    async def register() -> None:
        async with Etcd(server.url) as etcd:
            await etcd.put("/orbit-lite/default/members/default:b", "")

    node = await cluster.start("a", state=database_url, actors=[Debugged], failover_timeout=4)
    await ready(node)
    await node.actor(Debugged, 0, timeout=30).run()
    assert (len(pauses), node.directory.session.leases_lost) == (1, 0)
    await register()  # an invalid key, so that the node's view lacks it, like one that comes during the pause
    time.sleep(4)  # noqa: ASYNC251
    assert node.directory.permit() is None


@pytest.mark.quick
@pytest.mark.gate
async def test_the_bank_runs_on_etcd_and_postgresql_with_own_certificates(
    cluster: Cluster, server: LocalEtcd, authority: Any, database_url: str
) -> None:
    async def start(name: str) -> OrbitNode:
        issued = authority.issue(f"orbit://default/{name}?roles=node")
        security = SecurityConfig(certificate=issued.certificate, key=issued.key, roots=issued.roots)
        return await cluster.start(name, state=database_url, actors=[Account], security=security)

    async with await start("a") as a, await start("b") as b, Etcd(server.url) as etcd:
        issued = authority.issue("orbit://default/mallory?roles=client+operator")
        files = CredentialFiles(certificate=issued.certificate, key=issued.key, roots=issued.roots)
        async with Channel.from_url(a.url, ssl=ClusterCredentials(files, "default")) as client:
            for method in ("Locate", "Vacate", "ListPlaced"):
                with pytest.raises(AuthenticationError, match="needs the role"):
                    await client.unary_unary(f"/orbit.lite.DirectoryPeer/{method}", b"", bytes, timeout=30)
        await a.wait_for_members(2)
        await ready(a, b)
        names = [f"customer-{number}" for number in range(8)]
        await a.actor(Account, "bank").credit(800)
        for name in names:
            await b.transact(transfer, b, "bank", name, 100)
        assert all(node.actors.count() and not node.config.raft for node in (a, b))
        await a.drain()
        assert [await b.actor(Account, name).balance() for name in names] == [100] * 8
        keys = [key.removeprefix("/orbit-lite/default/") for key in await etcd.get_prefix("/")]
        assert keys == ["members/default:b", "owners"]


@pytest.mark.crash
async def test_activations_write_nothing_and_outlast_a_compaction_and_a_restart_of_etcd(
    cluster: Cluster, server: LocalEtcd
) -> None:
    a, b = [await cluster.start(name) for name in "ab"]
    await a.wait_for_members(2)
    await ready(a, b)
    async with Etcd(server.url) as etcd:
        revision = await etcd.put("other", "")
        before = await homes(a)
        assert await etcd.put("other", "") == revision + 1
        await etcd.compact(revision + 1)
    await server.kill(0)
    await server.start(0)
    assert await homes(await cluster.start("c")) == before


@pytest.mark.crash
@pytest.mark.parametrize("is_restored", [False, True])
async def test_epochs_grow_although_etcd_loses_its_data(
    cluster: Cluster, server: LocalEtcd, tmp_path: Path, is_restored: bool
) -> None:
    a, data = await cluster.start("a", **SHORT), tmp_path / "etcd/etcd-0"
    await ready(a)
    shutil.copytree(data, tmp_path / "backup")
    b = await cluster.start("b", **SHORT)
    await a.wait_for_members(2)
    before = await homes(a)
    await server.kill(0)
    shutil.rmtree(data)
    if is_restored:
        (tmp_path / "backup").rename(data)
    await server.start(0)
    await until(lambda: not b.actors.count())
    await ready(a, b)
    after = await homes(b)
    assert after == await homes(a)
    assert all(new[1] > old[1] or (new == old and old[0] == "a") for old, new in zip(before, after, strict=True))


@pytest.mark.crash
async def test_a_raft_group_moves_to_etcd_and_never_uses_two_directories(
    cluster: Cluster, server: LocalEtcd, tmp_path: Path
) -> None:
    async def start(name: str, **settings: Any) -> OrbitNode:
        return await cluster.start(name, data_dir=tmp_path / name, actors=[Account], **SHORT, **settings)

    a = await start("a", directory=None)
    await a.actor(Account, "alice").credit(5)
    b = await start("b", join=[a.url])
    await until(lambda: "(default:a) still uses the directory in Raft" in str(b.readiness().problems))
    await a.stop()
    a = await start("a", port=a.port)
    await ready(a, b)
    assert await b.actor(Account, "alice").balance() == 5
    await a.consensus.remove_node(b.node_id)
    await until(lambda: a.directory.hosts_of("Account") == (a.node_id,))
    with pytest.raises(ConfigurationError, match=f"add --directory {server.url}"):
        await (await start("c", join=[a.url], directory=None)).serve_forever()
    with pytest.raises(ConfigurationError, match="keeps the state of actors in raft"):
        await (await start("founded-apart")).serve_forever()


async def test_a_node_cannot_speak_for_another(cluster: Cluster, authority: Any) -> None:
    own, other = (authority.issue(f"orbit://default/{name}?roles=node") for name in ("a", "mallory"))
    a = await cluster.start("a", security=SecurityConfig(certificate=own.certificate, key=own.key, roots=own.roots))
    _, epoch = await a.actor(Witness, "w").home()
    assert isinstance(a.directory, EtcdDirectory)
    [owner] = a.directory.partitions.tables
    files = CredentialFiles(certificate=other.certificate, key=other.key, roots=other.roots)
    async with ConnectionPool(ssl=ClusterCredentials(files, "default"), metadata={"orbit-cluster": "default"}) as pool:
        peer = DirectoryPeerClient(pool, 30, a.url)
        with pytest.raises(OrbitError, match="in the name of"):
            await peer.vacate("Witness:s:w", epoch)
        with pytest.raises(OrbitError, match="in the name of"):
            await peer.locate(owner, "Witness:s:w", owner.life)
        with pytest.raises(OrbitError, match="in the name of"):
            await anext(peer.report(owner, [0], owner.life))
        assert await peer.locate(owner, "Witness:s:w", 7) == (owner.life, 0, "")


async def test_nodes_on_another_etcd_get_the_database_only_after_the_first_ones_have_stopped(
    cluster: Cluster, server: LocalEtcd, database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from orbit_lite.actors.store.postgres.database import Database

    async def start(name: str, url: str) -> OrbitNode:
        return await cluster.start(name, directory=url, state=database_url, actors=[Account], lease_duration=90)

    monkeypatch.setattr("orbit_lite.node.cluster.database._RETRY", 0.02)
    url, database = server.url, Database(Address.parse(database_url, {}), "default")
    try:
        async with await start("a", url) as a:
            await a.actor(Account, "alice").credit(5)
            async with await start("b", url.replace("127.0.0.1", "localhost")) as b:
                assert await b.actor(Account, "alice").balance() == 5
            stranger = await start("c", f"{url}/other")
            serving = asyncio.create_task(stranger.serve_forever())
            while not (await asyncio.wait([serving], timeout=0.02))[0]:
                assert stranger.directory.permit() is None
                await database.writer.run("UPDATE $schema.lease SET renewals = renewals + 1")
            with pytest.raises(ConfigurationError, match=f"in use by cluster 'default' on {url}"):
                await serving
        async with await start("a", f"{url}/other") as moved:
            assert moved.directory.permit() is None
            await database.writer.run("UPDATE $schema.lease SET until_ms = 0")
            assert await moved.actor(Account, "alice").balance() == 5
    finally:
        await database.close()


@pytest.mark.crash
async def test_members_keep_their_database_for_as_long_as_they_run(cluster: Cluster, database_url: str) -> None:
    await ready(await cluster.start("a", state=database_url, **SHORT))
    with pytest.raises(ConfigurationError, match="in use by cluster 'default'"):
        await (await cluster.start("b", state=database_url, cluster_id="other", **SHORT)).serve_forever()


@pytest.mark.parametrize("shards", [1, pytest.param(2, marks=pytest.mark.crash)])
async def test_a_transaction_releases_its_locks_while_an_actor_has_no_home(
    cluster: Cluster, database_url: str, monkeypatch: pytest.MonkeyPatch, shards: int
) -> None:
    locate, is_waiting = Table.locate, asyncio.Event()
    key = next(key for key in "abcdefgh" if shard_of(AddressableReference.of("Account", key), 2))

    def wait(*_: object) -> Answer:
        is_waiting.set()
        return Answer(waits="its node fell silent")

    async with (
        await cluster.start("a", state=database_url, actors=[Account], shards=shards) as a,
        OrbitClient(a.url) as client,
    ):
        source = next(name for name in "stuvwxyz" if shard_of(AddressableReference.of("Account", name), 2))
        await client.actor(Account, source).credit(5)
        while shards > 1 and client._nodes.only.peer.shard_for(AddressableReference.of("Account", source)).url == a.url:  # type: ignore[union-attr]
            await client.actor(Account, source).balance()  # until shard 1 coordinates
        monkeypatch.setattr(Table, "locate", wait)
        paying = asyncio.create_task(client.transact(transfer, client, source, key, 2))
        await is_waiting.wait()
        assert await a.actor("Account", source).invoke("balance", timeout=10) == 5
        monkeypatch.setattr(Table, "locate", locate)
        await paying
        assert await a.actor(Account, source).balance() == 3


@pytest.mark.crash
async def test_nodes_on_a_protected_etcd_outlast_a_new_password_and_a_restart(
    tmp_path: Path, authority: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    if find_etcd() is None or shutil.which("etcdctl") is None:
        pytest.skip("etcd or etcdctl is not installed")
    files, password = authority.issue(), tmp_path / "password"
    options = [f"--cert-file={files.certificate}", f"--key-file={files.key}", f"--trusted-ca-file={files.roots}"]
    etcd = LocalEtcd(tmp_path, options=[*options, "--client-cert-auth", "--bcrypt-cost=4"], tls=True)

    def control(*commands: str) -> None:
        for command in commands:
            words = ["etcdctl", "--endpoints", *etcd.endpoints, "--user=root:r", *command.split()]
            subprocess.run(words, input=b"new\n", check=True, capture_output=True)

    async with etcd, cluster_on(etcd) as cluster:
        control("role add orbit", "role grant-permission orbit --prefix readwrite /orbit-lite/", "user add orbit:old")
        control("user grant-role orbit orbit", "user add root:r", "user grant-role root root", "auth enable")
        password.write_text("old")
        monkeypatch.setenv("ETCD_USERNAME", "orbit")
        monkeypatch.setenv("ETCD_PASSWORD_FILE", str(password))
        url = f"{etcd.tls_url}?cacert={files.roots}&cert={files.certificate}&key={files.key}"
        start = partial(cluster.start, directory=url, lease_duration=30)
        a = await start("a")
        before = await homes(a)
        control("user passwd orbit --interactive=false")
        password.write_text("new")
        await etcd.kill(0)
        await etcd.start(0)
        b = await start("b")
        await a.wait_for_members(2)
        assert await homes(b) == before


@pytest.mark.slow
@pytest.mark.skipif(find_etcd() is None, reason="etcd is not installed")
async def test_a_full_etcd_shows_in_readiness_and_metrics_until_it_has_room_again(tmp_path: Path) -> None:
    def ownerless(node: OrbitNode) -> object:
        return next(one.value for one in node.samples() if one.name == "orbit_directory_ownerless_partitions")

    def post(path: str, body: object) -> Any:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{server.endpoints[0]}/v3/{path}", json.dumps(body).encode()) as reply:
            return json.load(reply)

    async def fill() -> None:
        while True:
            await etcd.put("of another program", bytes(200_000))

    async with (
        LocalEtcd(tmp_path, election_timeout=0.1, options=["--quota-backend-bytes=1000000"]) as server,
        Etcd(server.url) as etcd,
        cluster_on(server) as cluster,
    ):
        senior, junior, leaving = [await cluster.start(name, **SHORT) for name in "abc"]
        await ready(senior, junior, leaving)
        await until(lambda: leaving.directory.partitions.tables)
        with pytest.raises(OrbitError, match=r"space exceeded.*alarm disarm") as caught:
            await fill()
        assert caught.value.executed is Executed.MAYBE
        await leaving.stop()
        await until(lambda: not senior.readiness().is_ready and ownerless(junior))
        assert re.search(r"\d+ of 64 partitions have no owner.*NOSPACE", senior.readiness().problems[0])
        assert junior.readiness().is_ready

        await etcd.delete("of another program")
        revision = post("kv/range", {"key": "AA=="})["header"]["revision"]
        await asyncio.to_thread(post, "kv/compaction", {"revision": revision, "physical": True})
        await asyncio.to_thread(post, "maintenance/defragment", {})
        for alarm in post("maintenance/alarm", {"action": "GET"})["alarms"]:
            post("maintenance/alarm", {"action": "DEACTIVATE", **alarm})
        await until(lambda: senior.readiness().is_ready and not ownerless(junior))
        assert {home for home, _ in await homes(junior)} == {"a", "b"}


async def test_the_lease_on_a_schema_is_not_written_into_a_table_of_another_application(
    cluster: Cluster, postgres: Any, database_url: str
) -> None:
    schema = database_url.rpartition("=")[2]
    postgres.sql(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.lease (id int, car text, who text, a int, b int)")
    with pytest.raises(ConfigurationError, match="another application"):
        await cluster.start("a", state=database_url)
    assert postgres.sql(f"SELECT tablename FROM pg_tables WHERE schemaname = '{schema}'") == "lease"
