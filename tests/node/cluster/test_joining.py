"""Nodes that form a cluster by founding and joining, and find each other again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from orbit_lite.actors import actor
from orbit_lite.actors.store.data_dir import KeptName, keep_name, kept_name
from orbit_lite.errors import ClusterError, ConfigurationError, IoError
from orbit_lite.model import NodeId
from orbit_lite.node import NodeConfig, OrbitNode
from orbit_lite.node.cluster import consensus
from orbit_lite.raft import ClusterMismatch, JoinRefused, NotLeader, RaftConfig, RaftConsensus
from orbit_lite.rpc import ConnectionPool, Endpoint
from orbit_lite.services.raft.admission import Claim, Verdict, ask_to_join
from orbit_lite.storage.raft_log import create_store
from relay import Relay
from tests.helpers.waiting import until
from tests.laws.members.cluster import founded_store


@actor("Greeter")
class Greeter:
    async def greet(self) -> str:
        return "hello"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def config(name: str, port: int = 0, **said: object) -> NodeConfig:
    return NodeConfig(node_id=name, port=port, consensus=RaftConfig.orbit_rs(), **said)  # type: ignore[arg-type]


async def addresses(node: OrbitNode, *members: OrbitNode) -> None:
    """Return when the node's configuration has the addresses of these members."""
    expected = {(member.node_id, member.url) for member in members}
    await until(lambda: {(it.node_id, it.address) for it in node.consensus.core.configuration.members} == expected)


async def test_nodes_join_by_an_address_and_are_found_where_they_come_back() -> None:
    """This includes the founder: it finds the leader again, whichever node that is."""
    async with OrbitNode(config("one", new_cluster=True)) as one:
        one.register(Greeter)
        host, port = "localhost", Endpoint.parse(one.url).port
        joining = config("two", join=[f"{host}:{port}"])
        async with OrbitNode(joining) as two:
            await addresses(two, one, two)
            assert await two.actor("Greeter", "x").invoke("greet") == "hello"
        await one.consensus.read()  # a node that comes and leaves stops nobody
        async with OrbitNode(joining) as back:
            assert back.url != two.url
            await addresses(one, one, back)
            assert await back.actor("Greeter", "y").invoke("greet") == "hello"


async def test_a_node_that_joins_takes_the_session_limit_of_its_cluster(caplog: pytest.LogCaptureFixture) -> None:
    async with OrbitNode(config("one", new_cluster=True)) as one:
        raised = replace(RaftConfig.orbit_rs(), max_sessions=50_000)
        async with OrbitNode(NodeConfig(node_id="two", port=0, consensus=raised, join=[one.url])) as two:
            await addresses(two, one, two)
            assert two.consensus.introduction().max_sessions == 10_000
    assert [record.levelname for record in caplog.records if "max_sessions" in record.message] == ["WARNING"]


@pytest.mark.slow
async def test_a_founder_that_is_elected_while_it_asks_to_join_still_records_its_address(
    monkeypatch: pytest.MonkeyPatch, reserve_port: Callable[[], int]
) -> None:
    """Without that address, no later node could ever send it a proposal."""
    ports = {name: reserve_port() for name in ("one", "two")}
    one, two = (
        OrbitNode(config(name, port=ports[name], raft=True, seed_nodes=f"{other}@http://127.0.0.1:{ports[other]}"))
        for name, other in (("one", "two"), ("two", "one"))
    )

    async def ask_late(pool: ConnectionPool, contact: str, claim: Claim) -> Verdict:
        await until(lambda: one.consensus.get_leader() and two.consensus.get_leader())
        return await ask_to_join(pool, contact, claim)

    monkeypatch.setattr("orbit_lite.node.services.joining.ask_to_join", ask_late)
    async with one, two:
        await addresses(one, one, two)
        assert [one.consensus.get_address(node.node_id) for node in (one, two)] == [one.url, two.url]


async def test_a_leader_is_not_done_before_its_address_is_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def leave_early(self: RaftConsensus, node_id: NodeId, address: str, *, timeout: float) -> None:
        await move_node(self, node_id, address, timeout=timeout)
        monkeypatch.setattr(type(self.core), "is_changing", True)
        raise ClusterError("it was not committed in time")

    move_node = RaftConsensus.move_node
    monkeypatch.setattr(RaftConsensus, "move_node", leave_early)
    async with OrbitNode(config("one", new_cluster=True)) as one:
        await until(lambda: not one.consensus.waits or "not committed yet" in one.consensus.waits)
        assert one.consensus.waits


async def test_a_node_that_is_told_nothing_founds_nothing() -> None:
    with pytest.raises(ConfigurationError, match=r"--new-cluster .* --join HOST:PORT .* seed_nodes, each as ID@URL"):
        await OrbitNode(config("one", raft=True)).start()
    async with OrbitNode(config("one", new_cluster=True)) as one:
        await one.consensus.read()
    async with OrbitNode(config("one", raft=True)) as one:  # its state says of which cluster it is
        await one.consensus.read()
    with pytest.raises(ClusterMismatch, match="the store is of cluster 'default'"):
        await OrbitNode(config("one", new_cluster=True, cluster_id="other")).start()


async def test_founders_that_name_different_nodes_never_lead_apart() -> None:
    """The first names nobody, the second the first, the third both: one cluster and one leader, or a refusal."""
    with pytest.raises(ConfigurationError, match="belongs to no cluster yet"):
        await OrbitNode(config("n1", raft=True)).start()
    async with OrbitNode(config("n1", new_cluster=True)) as first:
        second = OrbitNode(config("n2", raft=True, seed_nodes=f"n1@{first.url}"))
        with pytest.raises(JoinRefused, match=r"founded apart.*empty data directory and --join HOST:PORT"):
            await second.serve_forever()
        assert first.consensus.get_cluster_nodes() == [first.node_id]


@pytest.mark.slow
async def test_seeds_with_empty_folders_found_nothing_until_all_have_answered(reserve_port) -> None:
    ports = {name: reserve_port() for name in ("n1", "n2", "n3")}
    seeds = ",".join(f"{name}@http://127.0.0.1:{port}" for name, port in ports.items())
    first, second, third = (
        OrbitNode(config(name, port=port, raft=True, seed_nodes=seeds)) for name, port in ports.items()
    )
    async with first, second:
        with pytest.raises(NotLeader, match=r"n3\) does not answer"):
            await second.consensus.read(timeout=2)
        assert not first.readiness().is_ready
        async with third:
            await addresses(first, first, second, third)


@pytest.mark.slow
async def test_seeds_follow_a_founder_that_has_begun_without_knowing_their_stores(reserve_port, tmp_path) -> None:
    """A founder of 0.14.0 begins at once, and needs the vote of a founder that still has an empty folder."""
    ports = {name: reserve_port() for name in ("n1", "n2", "n3")}
    seeds = ",".join(f"{name}@http://127.0.0.1:{port}" for name, port in ports.items())
    create_store(tmp_path / "n1" / "raft", founded_store(list(map(NodeId, ports))).load(), ())
    first, second, third = (
        OrbitNode(config(name, port=port, raft=True, seed_nodes=seeds, data_dir=tmp_path / name))
        for name, port in ports.items()
    )
    async with second, third, first:
        await addresses(first, first, second, third)


async def test_a_node_that_can_never_join_ends_and_says_why() -> None:
    async with OrbitNode(config("one", new_cluster=True)) as one:
        stranger = OrbitNode(config("two", join=[one.url], cluster_id="other"))
        with pytest.raises(JoinRefused, match="this is cluster 'default', not 'other'"):
            await stranger.serve_forever()


async def test_a_node_of_another_cluster_among_the_contacts_does_no_harm() -> None:
    async with (
        OrbitNode(config("one", new_cluster=True)) as one,
        OrbitNode(config("other", new_cluster=True, cluster_id="other")) as other,
        OrbitNode(config("two", join=[other.url, one.url])) as two,
    ):
        await addresses(two, one, two)
        assert other.consensus.get_cluster_nodes() == [other.node_id]


async def test_a_start_that_fails_does_not_stand_in_the_way_of_the_next_one() -> None:
    async with OrbitNode(port=0) as other:
        taken = NodeConfig(port=other.port, new_cluster=True)
        with pytest.raises(IoError, match="Address already in use"):
            await OrbitNode(taken).start()
    async with OrbitNode(taken) as node:
        await node.consensus.read()


@pytest.mark.slow
async def test_a_node_that_waits_says_for_what() -> None:
    async with OrbitNode(config("one", join=["127.0.0.1:1"])) as one:
        await until(lambda: "127.0.0.1:1: cannot connect" in one.consensus.waits)
        assert any("has not joined its cluster yet" in problem for problem in one.readiness().problems)


@pytest.mark.slow
async def test_a_newcomer_whose_log_ends_before_its_admission_is_not_called_removed() -> None:
    one_by_one = RaftConfig(max_append_entries=1, max_inflight_appends=1)
    founding = NodeConfig(node_id="one", port=0, new_cluster=True, consensus=one_by_one)
    async with OrbitNode(founding, actors=[Greeter]) as one, Relay(0, round_trip=0.1) as relay:
        for key in "abcde":
            await one.actor(Greeter, key).greet()
        async with OrbitNode(NodeConfig(node_id="two", port=0, join=[one.url], advertise=relay.address)) as two:
            relay.target = two.port
            while problems := two.readiness().problems:
                assert "removed" not in str(problems)
                await asyncio.sleep(0.01)


async def test_a_member_whose_disk_is_full_for_a_moment_notes_later_that_it_is_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without this note, a node that was removed meanwhile would join again at its next start."""
    attempts = 0

    def keep(folder: Path, identity: KeptName) -> None:
        nonlocal attempts
        attempts += identity.is_member
        if identity.is_member and attempts == 1:
            raise IoError("No space left on device")
        keep_name(folder, identity)

    monkeypatch.setattr(consensus, "keep_name", keep)
    async with OrbitNode(config("one", new_cluster=True, data_dir="data")):
        await until(lambda: (kept := kept_name(Path("data"))) is not None and kept.is_member)
    assert attempts == 2


@pytest.mark.slow
async def test_a_newcomer_finds_a_founder_that_moves_right_after_its_first_message(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only the second message would make the newcomer ask for the founder's store."""
    monkeypatch.setattr("orbit_lite.raft.members.peers.Peers.meet", lambda *_: asyncio.sleep(0))
    monkeypatch.setattr("orbit_lite.raft.RaftConsensus.remember_peer", lambda *_: asyncio.sleep(0))
    async with OrbitNode(config("one", new_cluster=True)) as one, OrbitNode(config("two", join=[one.url])) as two:
        await until(lambda: len(two.consensus.get_cluster_nodes()) >= 2, every=0)
        await one.consensus.stop()
        await one.stop()
        await until(lambda: two.consensus.get_leader() is None)
        assert one.node_id in two.consensus.store.peers()
        async with OrbitNode(config("one", new_cluster=True)) as moved:
            await addresses(two, moved, two)
