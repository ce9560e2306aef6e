"""A node's settings, reports and commands, as f0ac31c had them."""

import asyncio
import dataclasses
import json
import time

import pytest

import orbit_lite.node
import orbit_lite.services
from orbit_lite import Channel, NodeConfig, NodeId, OrbitClient, OrbitNode, RaftConfig, Server, actor
from orbit_lite.actors import ActorConfig
from orbit_lite.cli.main import main
from orbit_lite.codec import decode, encode
from orbit_lite.errors import ConfigurationError, InvocationFailed
from orbit_lite.node import StepResult, load_config
from orbit_lite.services import AdminClient, NodeAdminService, NodeReport
from orbit_proto.orbit import lite

ONE, TWO = NodeId("one"), NodeId("two")


def timings(config):
    raft = config.consensus
    return raft.election_timeout_min, raft.election_timeout_max, raft.heartbeat_interval


def test_node_config_takes_and_has_its_old_fields(deprecated):
    actors = ActorConfig(mailbox_size=7)
    with deprecated("actor_system=", "RaftConfig.orbit_rs()", "RaftConfig(election_timeout_max=", "use .consensus"):
        config = NodeConfig(actors=actors, raft_profile="orbit-rs", raft_election_timeout_max=2.0, raft_join=False)
        assert (config.actors, config.raft_join, config.raft_config()) == (actors, False, config.consensus)
        old = config.raft_election_timeout_min, config.raft_election_timeout_max, config.raft_heartbeat_interval
        assert old == (None, 2.0, None)
        assert timings(dataclasses.replace(config, raft_heartbeat_interval=0.01)) == (0.15, 2.0, 0.01)
        with pytest.raises(ConfigurationError, match="raft_"):
            NodeConfig(raft_heartbeat_interval=5.0)
        node = OrbitNode(actors=actors, raft_profile="orbit-rs", raft_heartbeat_interval=0.02)
    assert (node.config.actor_system, timings(node.config)) == (actors, (0.15, 0.3, 0.02))
    assert timings(config) == timings(dataclasses.replace(config, port=1)) == (0.15, 2.0, 0.05)


@pytest.mark.parametrize(
    ("text", "environ", "expected"),
    [
        ('profile = "orbit-rs"', {}, (0.15, 0.3, 0.05)),
        ('election_timeout_max = "500ms"', {"ORBIT_RAFT_PROFILE": "orbit-rs"}, (0.15, 0.5, 0.05)),
        (
            'profile = "orbit-rs"\nelection_timeout_min = 1\nelection_timeout_max = 2\nheartbeat_interval = 0.15',
            {},
            timings(NodeConfig()),
        ),
    ],
)
def test_a_profile_gives_the_timings_that_are_not_set(text, environ, expected, tmp_path, deprecated):
    (tmp_path / "node.toml").write_text(f"[raft]\n{text}")
    with deprecated('election_timeout_min = "150ms"'):
        assert timings(load_config(tmp_path / "node.toml", environ=environ).config) == expected


def test_old_values_and_names_of_settings_load(tmp_path, deprecated):
    (tmp_path / "node.toml").write_text('[actor_system]\ninvocation_timeout = "off"\n[raft]\njoin = false')
    overrides = {"actors.mailbox_size": 3, "raft_heartbeat_interval": "10ms"}
    with deprecated('"30d"', "raft.join = false", "actor_system.mailbox_size", "raft.heartbeat_interval"):
        config = load_config(tmp_path / "node.toml", environ={}, overrides=overrides).config
    assert config.actor_system == ActorConfig(invocation_timeout="366d", mailbox_size=3)
    assert (config.join, config.raft, config.consensus) == ((), False, RaftConfig(heartbeat_interval=0.01))


def test_joining_without_an_address_needs_seeds_or_a_log(tmp_path, deprecated):
    environ = {"ORBIT_RAFT": "true", "ORBIT_RAFT_JOIN": "true", "ORBIT_DATA_DIR": str(tmp_path)}
    with deprecated("ORBIT_RAFT_JOIN: raft.join = true"):
        seeded = load_config(environ=environ | {"ORBIT_SEED_NODES": "one@http://a:1"}, search=())
        with pytest.raises(ConfigurationError, match=r'write join = \["HOST:PORT"\]'):
            load_config(environ=environ, search=())
        (tmp_path / "raft").mkdir()
        assert load_config(environ=environ, search=()).config.raft
    assert seeded.config.join == ("http://a:1",)


def test_a_command_prints_the_warning_for_its_operator(monkeypatch, capsys):
    monkeypatch.setenv("ORBIT_RAFT_PROFILE", "orbit-rs")
    assert main(["config", "--no-config", "--changed", "--json"]) == 0
    out, err = capsys.readouterr()
    assert json.loads(out)["settings"]["raft.profile"] == {"value": "orbit-rs", "origin": "ORBIT_RAFT_PROFILE"}
    assert err.startswith("warning: ORBIT_RAFT_PROFILE: raft.profile is deprecated: ")


async def test_a_node_that_waits_to_be_added_becomes_a_learner_and_then_a_voter(tmp_path, deprecated, capsys):
    async with OrbitNode(port=0, node_id=ONE, data_dir=tmp_path / "1") as first:
        with deprecated('join=["HOST:PORT"]'):
            second = OrbitNode(
                port=0, node_id=TWO, data_dir=tmp_path / "2", raft=True, raft_join=True, seed_nodes={ONE: first.url}
            )
        async with second:
            await first.wait_for_members(2)
            with deprecated("directory.members()"):
                assert [view.info.id for view in first.membership.views(time.monotonic())] == [ONE, TWO]
            for flags, votes in ((["--learner"], False), ([], True)):
                command = ["raft", "add", "two", second.url, *flags, "--json", "--endpoint", first.url]
                assert await asyncio.to_thread(main, command) == 0
                out, err = capsys.readouterr()
                assert (json.loads(out)["voter"], "--learner is deprecated" in err) == (votes, not votes)


@actor("Door")
class Door:
    async def knock(self, is_polite):
        if not is_polite:
            raise InvocationFailed.because("no")


async def test_a_node_has_a_membership_and_announces_itself_to_a_peer_that_joined(deprecated):
    async with OrbitNode(port=0, node_id=ONE, actors=[Door]) as one, OrbitNode(port=0, node_id=TWO) as two:
        with deprecated("take_in", "directory.members()"):
            one.peer_joined(two.info)
            await two.wait_for_members(2)
            members = two.membership
        views = [(view.info.id, view.incarnation, view.is_self) for view in members.views(time.monotonic())]
        assert views == [(TWO, two.incarnation, True), (ONE, one.incarnation, False)]
        assert (members.hosts_of("Door"), await members.resolve_node(ONE)) == ((ONE,), one.url)


async def test_the_status_has_calls_and_transport_in_python_and_on_the_wire(deprecated):
    async with (
        OrbitNode(port=0, node_id=ONE, actors=[Door]) as one,
        OrbitNode(port=0, seed_nodes={ONE: one.url}) as two,
        OrbitClient(one.url) as client,
        Channel.from_url(one.url) as to_one,
        Channel.from_url(two.url) as to_two,
    ):
        await client.actor("Door", "a").invoke("knock", True)
        with pytest.raises(InvocationFailed):
            await client.actor("Door", "a").invoke("knock", False)
        (sent,) = (await lite.NodeAdminStub(to_one).get_status(lite.GetStatusRequest())).calls[-1:]
        transport = (await lite.NodeAdminStub(to_two).get_status(lite.GetStatusRequest())).transport
        with deprecated("NodeReport.calls", "NodeReport.transport", "method_reports"):
            report = (await AdminClient(to_one).status()).calls[-1]
            assert report == one.method_reports()[-1]
            assert (await AdminClient(to_two).status()).transport.endpoints[0].endpoint == one.url
    assert (sent.method, sent.calls, sent.errors, sent.max_ms) == ("Door.knock", 2, 1, report.max * 1000)
    assert 0 < report.p50 <= report.p90 <= report.p99 <= report.max
    assert transport.total_requests == transport.endpoints[0].requests > 0


async def test_an_administration_needs_only_its_old_methods(deprecated):
    services = orbit_lite.services
    with deprecated("NodeReport(transport=, calls=)"):
        endpoint = services.EndpointReport(endpoint="http://a:1", connections=1, average_latency=0.5)
        transport = services.TransportReport(total_requests=9, endpoints=(endpoint,))
        calls = (services.MethodReport(method="Door.knock", calls=3, p50=0.25),)
        report = NodeReport(node=OrbitNode().info, transport=transport, calls=calls)

    class Administration:
        async def status(self):
            return dataclasses.replace(report, node=dataclasses.replace(report.node, url="http://a:1", port=1))

    async with Server([NodeAdminService(Administration())]) as server:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            answer = await AdminClient(channel).status()
    with deprecated("use .samples"):
        assert (answer.transport, answer.calls) == (transport, calls)


def test_a_raft_sample_is_a_sample_on_the_wire():
    assert decode(lite.Sample, encode(lite.RaftSample("a", {"b": "c"}, 1.5))) == lite.Sample("a", {"b": "c"}, 1.5)


async def test_a_drain_has_its_old_steps(deprecated):
    async with OrbitNode(port=0) as node:
        report = await node.drain()
    with deprecated("use .part", "the name of a part"):
        steps = orbit_lite.node.DrainStep
        assert {result.step for result in report.steps} == set(steps)
        assert StepResult(steps.CALLS, 1.0, True) == StepResult(step=steps.CALLS, seconds=1.0, completed=True)
        assert StepResult(steps.CALLS, 1.0, True).step is steps.CALLS


@pytest.mark.slow
def test_the_demo_has_its_old_options_and_fields(tmp_path, capsys):
    (tmp_path / "rows.csv").write_text("from,to,amount\nAda,Bo,300\nAda,Bo,300\nAda,Cy,9999\n")
    options = ["--nodes", "1", "--limit", "1500", "--in-flight", "2", "--timeout", "40s", "--json"]
    assert main(["demo", "--input", str(tmp_path / "rows.csv"), *options]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["balances"] == {"Ada": 70_000, "Bo": 130_000, "Cy": 100_000}
    assert [row["state"] for row in document["refused"]] == ["refunded", "rejected"]
    assert {"done": 1, "refused": 1, "refunded": 1, "unsettled": 0, "not_started": 0}.items() <= document[
        "rows"
    ].items()
    assert (document["conserved"], document["durable"], document["succession"]) == (True, True, None)
    assert (document["nodes"][0]["actors"], document["replicas"][0]["node"]) == (3, "node-1")
    assert document["nodes"][0]["latency_ms"]["p50"] > 0
