"""`cert create`: one secret for all nodes of a cluster without Raft."""

import asyncio
import time

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.cli.demo.bank import Account
from orbit_lite.cli.main import main
from orbit_lite.errors import AuthenticationError, ConfigurationError, OrbitError
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.replicas import create_files
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security import ClusterFile
from orbit_proto.orbit import lite
from tests import needs
from tests.helpers.nodes import ready

pytestmark = needs.signing


@pytest.fixture
def folder(tmp_path):
    create_files(tmp_path / "secrets", "shop", ["web"], int(time.time()) - 60)
    return tmp_path / "secrets"


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.slow
async def test_replicas_with_random_ids_work_together_across_a_renewal(folder, tmp_path, database_url):
    settings = {"port": 0, "state": database_url, "directory": database_url, "actors": [Account]}
    old = ClusterFile.read(folder / "node.pem")
    old.write(tmp_path / "old.pem")
    assert main(["cert", "create", str(folder)]) == 0
    assert sorted(contents(folder)) == ["authority.pem", "node.pem", "operator.pem", "web.pem"]
    assert all(ClusterFile.read(folder / name).expires > old.expires for name in ("node.pem", "web.pem"))
    async with (
        OrbitNode(cluster_file=tmp_path / "old.pem", **settings) as first,
        OrbitNode(cluster_file=folder / "node.pem", **settings) as second,
        OrbitClient(f"dns:///127.0.0.1:{first.port}", cluster_file=folder / "web.pem") as client,
    ):
        await ready(first, second)
        assert {await client.actor(Account, str(key)).credit(1) for key in range(30)} == {1}
        assert 0 < second.actors.count() < 30
        command = ["nodes", "-e", second.url, "--cluster-file", str(folder / "operator.pem")]
        assert await asyncio.to_thread(main, command) == 0


@pytest.mark.parametrize("name", ["web.pem", "operator.pem"])
async def test_a_clients_file_cannot_act_as_a_node(folder, name):
    with pytest.raises(ConfigurationError, match="not for a node"):
        OrbitNode(port=0, cluster_file=folder / name)
    async with (
        OrbitNode(port=0, cluster_file=folder / "node.pem") as node,
        ConnectionPool(ssl=credentials_of(folder / name)[1], metadata={"orbit-cluster": "shop"}) as pool,
    ):
        with pytest.raises(AuthenticationError, match="needs the role"):
            await lite.DiagnosisStub(pool.channel(node.url)).note_stall(lite.Stall())


@pytest.mark.parametrize(
    ("settings", "problem"),
    [({"new_cluster": True}, "Raft"), ({"cluster_id": "other"}, "is for cluster"), ({"secure": False}, "contradicts")],
)
def test_settings_that_do_not_fit_the_shared_file_are_refused(folder, settings, problem):
    with pytest.raises(ConfigurationError, match=problem):
        OrbitNode(port=0, cluster_file=folder / "node.pem", **settings)


async def test_a_raft_cluster_issues_no_shared_certificate(tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path / "a", new_cluster=True, secure=True) as node:
        with pytest.raises(OrbitError, match="a name of its own"):
            await OrbitNode(port=0, data_dir=tmp_path / "b", node_id="*", join=[await node.invite("node")]).start()


@pytest.mark.parametrize("options", [["--cluster-id", "other"], ["--client", "Node"], ["--client", "../web"], []])
def test_a_mistake_changes_no_file(folder, options):
    if not options:  # a new CA would lock out all that runs
        (folder / "authority.pem").unlink()
    before = contents(folder)
    assert main(["cert", "create", str(folder), *options]) != 0
    assert contents(folder) == before
