"""Where a node has its certificates from."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, actor
from orbit_lite._base.text import is_loopback
from orbit_lite.cli.main import main
from orbit_lite.errors import AuthenticationError, ConfigurationError, ConnectError, OrbitError
from orbit_lite.model import Identity, NodeId
from orbit_lite.node import NodeConfig, OrbitNode
from orbit_lite.node.backup.past import Past
from orbit_lite.node.certificates import Certificates, Standing, standing_of
from orbit_lite.node.cluster.consensus import NodeConsensus
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.enrolment import EnrolmentClient, join
from orbit_lite.node.security.record import INVITED, MACHINE
from orbit_lite.node.settings.values import Contact
from orbit_lite.raft import ProposalLost
from orbit_lite.raft.requests import Requests
from orbit_lite.rpc import Channel, ConnectionPool
from orbit_lite.security import ClusterCredentials
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.security_config import SecurityConfig
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus, HealthStub
from orbit_proto.orbit.lite import GetStatusRequest, NodeAdminStub
from tests import needs
from tests.helpers.waiting import until

TOKEN = f"ORB1-{'a' * 52}-{'b' * 26}"
OUTSIDE = "10.0.0.1"


@pytest.mark.parametrize(
    ("bind", "expected"),
    [("127.0.0.1", True), ("127.8.0.1", True), ("::1", True), ("localhost", True)]
    + [(bind, False) for bind in ("0.0.0.0", "::", OUTSIDE, "node-1.example")],  # noqa: S104  (nothing is bound)
)
def test_only_addresses_of_the_machine_itself_are_safe(bind: str, expected: bool) -> None:
    assert is_loopback(bind) is expected


@pytest.mark.parametrize(
    ("config", "has_log", "has_file", "expected"),
    [
        (NodeConfig(), False, False, Standing.NONE),
        (NodeConfig(new_cluster=True), False, False, Standing.NONE),
        (NodeConfig(new_cluster=True, secure=True), False, False, Standing.FOUNDER),
        (NodeConfig(new_cluster=True, bind=OUTSIDE), False, False, Standing.FOUNDER),
        (NodeConfig(new_cluster=True, bind=OUTSIDE, secure=False), False, False, Standing.NONE),
        (NodeConfig(bind=OUTSIDE, secure=False), True, False, Standing.NONE),
        (NodeConfig(join=[f"{TOKEN}@{OUTSIDE}:1"]), False, False, Standing.INVITED),
        (NodeConfig(join=[f"{TOKEN}@{OUTSIDE}:1"]), True, True, Standing.MEMBER),
        (NodeConfig(security=SecurityConfig(certificate=Path("x.pem")), bind=OUTSIDE), False, False, Standing.OWN),
    ],
)
def test_a_node_knows_where_its_certificates_come_from(
    config: NodeConfig, has_log: bool, has_file: bool, expected: Standing
) -> None:
    assert standing_of(config, has_log=has_log, has_file=has_file) is expected


@pytest.mark.parametrize(
    ("config", "has_log", "has_file", "reason"),
    [
        (NodeConfig(bind=OUTSIDE), False, False, "--new-cluster.* --insecure"),
        (NodeConfig(bind=OUTSIDE, join=[f"{OUTSIDE}:1"]), False, False, "orbit-lite invite"),
        (NodeConfig(bind=OUTSIDE, new_cluster=True), True, False, "--insecure"),
        (NodeConfig(secure=False), True, True, "talks to nobody without TLS"),
    ],
)
def test_a_node_that_others_could_misuse_does_not_start(
    config: NodeConfig, has_log: bool, has_file: bool, reason: str
) -> None:
    with pytest.raises(ConfigurationError, match=reason):
        standing_of(config, has_log=has_log, has_file=has_file)


def test_no_setting_shows_the_secret_of_a_token() -> None:
    config = NodeConfig(join=[f"{TOKEN}@{OUTSIDE}:1"])
    assert config.token is not None
    assert config.join == ("https://10.0.0.1:1",)
    assert "bbbb" not in repr(config)
    with pytest.raises(ConfigurationError) as caught:
        NodeConfig(join=[f"{TOKEN}x@{OUTSIDE}:1"])
    assert "bbbb" not in str(caught.value)


@pytest.mark.slow
@needs.signing
async def test_programs_form_a_cluster_by_a_token(tmp_path: Path) -> None:
    settings: dict[str, Any] = {"port": 0, "secure": True, "cluster_id": "shop"}
    async with OrbitNode(new_cluster=True, data_dir=tmp_path / "1", node_id="node-1", **settings) as first:
        place = await first.invite(once=True)
        async with OrbitNode(join=[place], data_dir=tmp_path / "2", node_id="node-2", **settings) as second:
            await first.wait_for_members(2)
            assert second.url.startswith("https://")
            assert ClusterFile.read(tmp_path / "2" / "cluster.pem").identity.node_id == second.node_id


@needs.signing
async def test_a_token_of_another_cluster_says_which_option_is_missing(tmp_path: Path) -> None:
    async with OrbitNode(new_cluster=True, data_dir=tmp_path / "1", port=0, secure=True, cluster_id="shop") as first:
        second = OrbitNode(join=[await first.invite()], data_dir=tmp_path / "2", port=0)
        with pytest.raises(ConfigurationError, match="--cluster-id shop"):
            await second.start()


@pytest.mark.slow
@needs.signing
async def test_a_node_that_was_not_invited_as_a_voter_gets_no_vote_and_no_authority(tmp_path: Path) -> None:
    settings: dict[str, Any] = {"port": 0, "secure": True}
    async with (
        OrbitNode(new_cluster=True, data_dir=tmp_path / "1", node_id="node-1", **settings) as first,
        OrbitNode(join=[await first.invite("node")], data_dir=tmp_path / "2", node_id="node-2", **settings) as second,
        OrbitNode(join=[await first.invite("voter")], data_dir=tmp_path / "3", node_id="node-3", **settings) as third,
    ):
        await first.wait_for_members(3)
        cluster = first._wiring.raft
        assert isinstance(cluster, NodeConsensus)
        assert cluster._may_vote(third.node_id)
        assert not cluster._may_vote(second.node_id)
        assert not (tmp_path / "2" / "authority.pem").exists()


@pytest.mark.slow
@needs.signing
async def test_a_node_that_goes_on_alone_in_a_new_cluster_lets_others_in(tmp_path: Path) -> None:
    settings: dict[str, Any] = {"port": 0, "node_id": "node-1", "data_dir": tmp_path / "1", "secure": True}
    async with OrbitNode(new_cluster=True, **settings):
        pass
    recover = ["raft", "recover", "--unsafe", "--yes", "--data-dir", str(tmp_path / "1"), "--node-id", "node-1"]
    assert await asyncio.to_thread(main, [*recover, "--cluster-id", "shop-2"]) == 0
    async with OrbitNode(cluster_id="shop-2", **settings) as first:
        place = await first.invite()
        async with OrbitNode(join=[place], data_dir=tmp_path / "2", port=0, secure=True, cluster_id="shop-2"):
            await first.wait_for_members(2)


@actor("Sleeper")
class Sleeper:
    async def sleep(self) -> str:
        STARTED.set()
        await GO_ON.wait()
        return "well slept"


STARTED, GO_ON = asyncio.Event(), asyncio.Event()


@pytest.fixture
async def founder(tmp_path: Path) -> AsyncIterator[OrbitNode]:
    STARTED.clear()
    GO_ON.clear()
    folder = tmp_path / "1"
    async with OrbitNode(new_cluster=True, data_dir=folder, port=0, secure=True, actors=[Sleeper]) as node:
        yield node


async def credentials(node: OrbitNode, file: Path, role: str) -> ClusterCredentials:
    """Return those of somebody who was invited."""
    contact = Contact.parse(await node.invite(role))
    assert contact.token is not None
    (await join(contact.token, [contact], file.stem)).write(file)
    return credentials_of(file)[1]


def authorities_of(node: OrbitNode) -> frozenset[object]:
    assert node.protection.credentials is not None
    return node.protection.credentials.authorities


@pytest.mark.slow
@needs.signing
async def test_a_node_joins_by_a_file_that_says_everything(founder: OrbitNode, tmp_path: Path) -> None:
    operator = await credentials(founder, tmp_path / "ann.pem", "operator")
    async with ConnectionPool(ssl=operator) as pool:
        made = await EnrolmentClient(pool.channel(founder.url)).issue("node-3", INVITED["voter"])
    assert isinstance(made, ClusterFile)
    made.write(tmp_path / "node-3.pem")
    async with OrbitNode(cluster_file=tmp_path / "node-3.pem", data_dir=tmp_path / "3", port=0) as node:
        await founder.wait_for_members(2)
        assert node.node_id == NodeId("node-3")
    async with OrbitNode(cluster_file=tmp_path / "node-3.pem", data_dir=tmp_path / "3", port=0) as node:
        assert node.certificates.standing is Standing.MEMBER, "the second start finds its own file"


@needs.signing
async def test_who_revokes_its_own_certificate_is_told_so_and_then_shut_out(founder: OrbitNode, tmp_path: Path) -> None:
    shown = await credentials(founder, tmp_path / "ann.pem", "operator")
    async with ConnectionPool(ssl=shown) as pool:
        client = EnrolmentClient(pool.channel(founder.url, retry=False))
        assert await client.revoke("ann") == 1
        with pytest.raises(AuthenticationError, match="certificate was revoked"):
            await client.revoke("ann")


@needs.signing
async def test_a_name_that_begins_like_a_token_can_be_revoked(founder: OrbitNode, tmp_path: Path) -> None:
    shown = await credentials(founder, tmp_path / "ORB1-shop.pem", "operator")
    async with ConnectionPool(ssl=shown) as pool:
        client = EnrolmentClient(pool.channel(founder.url, retry=False))
        with pytest.raises(OrbitError, match="token is incomplete"):
            await client.revoke(TOKEN[:20])
        assert await client.revoke("ORB1-shop") == 1


@pytest.mark.slow
@needs.signing
async def test_a_leader_sends_no_more_entries_to_a_revoked_node(founder: OrbitNode, tmp_path: Path) -> None:
    shown = await credentials(founder, tmp_path / "ann.pem", "operator")
    settings: dict[str, Any] = {"port": 0, "secure": True, "node_id": "stolen", "drain_timeout": 0.1}
    async with OrbitNode(join=[await founder.invite()], data_dir=tmp_path / "2", **settings) as stolen:
        await founder.wait_for_members(2)

        def lanes() -> list[object]:
            name = "orbit_pool_reserved_connections"
            return [sample.labels["endpoint"] for sample in founder.samples() if sample.name == name]

        await until(lanes)
        assert lanes() == [stolen.url.replace("http:", "https:")]
        async with ConnectionPool(ssl=shown) as pool:
            assert await EnrolmentClient(pool.channel(founder.url)).revoke("stolen") == 1
        await founder.protection.look()
        assert lanes() == []
        with pytest.raises(ConnectError, match="revoked"):
            await founder.pool.reserve(stolen.url).connect()


@pytest.mark.slow
@needs.signing
async def test_calls_end_well_when_the_old_authority_goes(
    founder: OrbitNode, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    operator = await credentials(founder, tmp_path / "ann.pem", "operator")
    await credentials(founder, tmp_path / "web.pem", "client")
    async with ConnectionPool(ssl=operator) as pool, OrbitClient(cluster_file=tmp_path / "web.pem") as web:
        call = asyncio.create_task(web.actor(Sleeper, "a").sleep())
        await STARTED.wait()
        client, before = EnrolmentClient(pool.channel(founder.url)), authorities_of(founder)
        await client.rotate(finish=False)
        while founder.certificates.record.late_nodes(0):
            await founder.protection.look()  # the node renews its certificate by itself
        await client.rotate(finish=True)
        while authorities_of(founder) & before:
            await founder.protection.look()
        await founder.protection.look()
        GO_ON.set()
        assert await call == "well slept"
        told = ""
        while "not trusted here" not in told:  # the deadline may cut a handshake short
            with pytest.raises((ConnectError, TimeoutError)) as caught:
                await web.actor("Sleeper", "a").invoke("sleep", timeout=1)
            told = f"{caught.value} {caplog.text}"


@pytest.mark.slow
@needs.signing
async def test_after_a_refusal_the_folder_serves_for_a_new_cluster(founder: OrbitNode, tmp_path: Path) -> None:
    wrong = (await founder.invite()).replace("-", "-a", 2).replace("-a", "-", 1)
    settings: dict[str, Any] = {"data_dir": tmp_path / "2", "node_id": "node-2", "port": 0, "secure": True}
    with pytest.raises(OrbitError):
        await OrbitNode(join=[wrong[:80] + wrong[81:]], **settings).start()
    async with OrbitNode(new_cluster=True, **settings) as node:
        assert node.certificates.standing is Standing.FOUNDER


@needs.signing
async def test_a_node_that_missed_a_new_authority_comes_back_by_a_token(founder: OrbitNode, tmp_path: Path) -> None:
    file = Authority.found(1_900_000_000).issue(
        Identity.of_node("default", NodeId("node-2")), serial=1, now=1_900_000_000, life=86_400
    )
    file.write(tmp_path / "2" / "cluster.pem")
    config = NodeConfig(data_dir=tmp_path / "2", join=[await founder.invite()], port=0, secure=True)
    assert Certificates(config, NodeId("node-2")).standing is Standing.INVITED


@pytest.mark.slow
@needs.signing
async def test_a_cluster_that_was_off_for_long_starts_again(tmp_path: Path) -> None:
    settings: dict[str, Any] = {"port": 0, "secure": True, "data_dir": tmp_path, "node_id": "node-1"}
    async with OrbitNode(new_cluster=True, **settings):
        pass
    file = tmp_path / "cluster.pem"
    expired = replace(ClusterFile.read(file), expires=1)
    expired.write(file)
    async with OrbitNode(new_cluster=True, **settings) as node:
        await node.wait_for_members(1)
        assert ClusterFile.read(file).serial != expired.serial
    expired.write(file)
    (tmp_path / "authority.pem").unlink()
    with pytest.raises(ConfigurationError, match="orbit-lite invite"):
        await OrbitNode(new_cluster=True, **settings).start()


@pytest.mark.slow
@needs.signing
async def test_a_node_that_was_away_too_long_comes_back_by_a_token(tmp_path: Path) -> None:
    settings: dict[str, Any] = {"port": 0, "secure": True}
    async with OrbitNode(new_cluster=True, data_dir=tmp_path / "1", node_id="node-1", **settings) as first:
        place, folder = await first.invite("node"), tmp_path / "2"
        async with OrbitNode(join=[place], data_dir=folder, node_id="node-2", **settings):
            await first.wait_for_members(2)
        file = replace(ClusterFile.read(folder / "cluster.pem"), expires=1)
        file.write(folder / "cluster.pem")
        config = NodeConfig(data_dir=folder, join=[place], **settings)
        assert Certificates(config, NodeId("node-2")).standing is Standing.INVITED
        assert Certificates(replace(config, join=()), NodeId("node-2")).standing is Standing.MEMBER


@needs.signing
async def test_a_probe_without_tls_learns_whether_the_node_is_healthy_and_nothing_else(founder: OrbitNode) -> None:
    """Kubernetes' probes speak no TLS."""
    async with Channel("127.0.0.1", founder.port) as channel:
        answer = await HealthStub(channel).check(HealthCheckRequest("liveness"))
        assert answer.status is HealthCheckResponseServingStatus.SERVING
        with pytest.raises(AuthenticationError, match="https://"):
            await NodeAdminStub(channel).get_status(GetStatusRequest())


@pytest.mark.slow
@needs.signing
async def test_a_node_restarts_with_its_first_command_after_the_ca_was_rotated(
    founder: OrbitNode, tmp_path: Path
) -> None:
    """The token in that command names a CA that no longer exists."""
    settings: dict[str, Any] = {"data_dir": tmp_path / "2", "node_id": "node-2", "port": 0}
    async with OrbitNode(join=[await founder.invite("node")], **settings) as second:
        while second.url not in ClusterFile.read(founder.certificates.file).endpoints:
            await founder.protection.look()  # commands on the founder's machine find new members in its file
    async with OrbitNode(join=[f"{TOKEN}@127.0.0.1:{founder.port}"], **settings) as second:
        assert second.certificates.standing is Standing.MEMBER


@needs.signing
async def test_a_node_keeps_its_addresses_when_an_operator_renews_its_file(founder: OrbitNode) -> None:
    await founder.invite()
    file = founder.certificates.file
    async with ConnectionPool(ssl=credentials_of(file)[1]) as pool:
        renewed = await EnrolmentClient(pool.channel(founder.url)).renew()
    assert isinstance(renewed, ClusterFile)
    renewed.write(file)
    await founder.protection.look()
    async with Channel.from_url(founder.url, ssl=ssl.create_default_context(cafile=file)) as channel:
        await channel.connect()


@pytest.mark.slow
@needs.signing
async def test_a_client_that_missed_two_rotations_can_still_connect(founder: OrbitNode, tmp_path: Path) -> None:
    operator = await credentials(founder, tmp_path / "ann.pem", "operator")
    async with ConnectionPool(ssl=operator) as pool:
        for _ in range(2):
            await EnrolmentClient(pool.channel(founder.url)).rotate(finish=False)
    record = founder.certificates.record
    while record.issued[f"{ClusterFile.read(founder.certificates.file).serial:x}"].authority != record.newest:
        await founder.protection.look()
    await founder.protection.look()
    async with Channel.from_url(founder.url, ssl=operator) as channel:
        await channel.connect()
        assert channel.is_connected


@pytest.mark.slow
@needs.signing
@pytest.mark.parametrize("is_applied", [False, True])
async def test_a_change_of_certificates_counts_once_if_the_leader_leaves_it_unanswered(
    founder, tmp_path, monkeypatch, is_applied
):
    submit, result, seen, meanwhile = Requests._submit, Requests._result, set(), []

    def submit_or_hold(self, command):
        if command.kind != MACHINE or command.data in seen:
            return submit(self, command)
        seen.add(command.data)
        return [command]

    async def lose_first_answer(self, proposal, deadline):
        if not isinstance(proposal, list):
            return await result(self, proposal, deadline)
        if is_applied:
            await result(self, submit(self, *proposal), deadline)
        if meanwhile:
            await meanwhile.pop()
        raise ProposalLost("the leader did not say whether it took the proposal")

    operator = await credentials(founder, tmp_path / "ann.pem", "operator")
    monkeypatch.setattr(Requests, "_submit", submit_or_hold)
    monkeypatch.setattr(Requests, "_result", lose_first_answer)
    async with ConnectionPool(ssl=operator) as pool:
        enrolment = EnrolmentClient(pool.channel(founder.url))
        assert isinstance(await enrolment.renew(), ClusterFile)
        token = await enrolment.invite(INVITED["client"], 600, once=True)
        assert isinstance(await enrolment.enrol(token, "web", []), ClusterFile)
        meanwhile.append(enrolment.issue("web", INVITED["client"]))
        assert await enrolment.revoke("web") == (1 if is_applied else 2)
    await founder.stop()
    assert Past.of_node(tmp_path / "1").certificates.snapshot() == founder.certificates.record.snapshot()
