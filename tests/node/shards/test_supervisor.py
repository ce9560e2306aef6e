"""Nodes with shards, as their users see them. Shards are threads here, which start fast, unless a test kills one."""

from __future__ import annotations

import asyncio
import enum
import json
import logging
import os
import signal
import socket
import ssl
import stat
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import ActorContext, OrbitClient, OrbitNode, actor
from orbit_lite._base.backoff import Backoff
from orbit_lite.actors.wire.calls import write_call
from orbit_lite.cli.demo.bank import Account
from orbit_lite.directory import Placement
from orbit_lite.errors import (
    AuthenticationError,
    ConfigurationError,
    DrainingError,
    InvocationFailed,
    IoError,
    LeaseExpired,
    OrbitError,
)
from orbit_lite.model import AddressableReference, InvocationRequest, NodeId
from orbit_lite.model.shards import read_ports, shard_of, shard_tags
from orbit_lite.node.security.enrolment import join
from orbit_lite.node.security.record import MACHINE as CERTIFICATES
from orbit_lite.node.security.record import Revoke, encode
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.raft import ChangeRefused
from orbit_lite.rpc import Channel, current_call, current_deadline
from orbit_lite.security import JoinToken
from orbit_lite.security.security_config import SecurityConfig
from orbit_lite.services import AdminClient
from orbit_lite.services.connection.stream import InvocationStream
from orbit_lite.telemetry.families import HELP
from orbit_proto.orbit import lite
from tests import needs
from tests.helpers.bank import Funds
from tests.helpers.waiting import until

pytestmark = needs.unix_sockets

ENTERED, GO_ON, CUT = threading.Event(), threading.Event(), threading.Event()
ENDED: list[str] = []
NODES: list[OrbitNode] = []


class Name(enum.StrEnum):
    PROMISE = "promise"


@pytest.fixture(autouse=True)
def _prepared(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shards import this module by its name, restart at once, and fail no probe on a busy machine."""
    monkeypatch.syspath_prepend(Path(__file__).parents[3])
    monkeypatch.setattr("orbit_lite.node.shards.slot._RESTART", Backoff(0.01))
    monkeypatch.setattr("orbit_lite.node.services.actors.probes._PROBE_TIMEOUT", 60.0)
    for state in (ENTERED, GO_ON, CUT, ENDED, NODES):
        state.clear()


@actor("Probe")
class Probe:
    context: ActorContext

    def __init__(self, greeting: str = "") -> None:
        self.greeting = greeting
        self.calls = 0

    async def on_deactivate(self) -> None:
        ENDED.append(str(self.context.key))

    async def where(self) -> str:
        return f"{self.greeting}{self.context.node_id.key}/{self.context.shard}"

    async def bump(self) -> int:
        self.calls += 1
        return self.calls

    async def epoch(self) -> int:
        return self.context.epoch or 0

    async def caller(self) -> tuple[str, float]:
        call, deadline = current_call(), current_deadline()
        assert call is not None
        assert deadline is not None
        return str(call.identity), deadline.remaining()

    async def bump_later(self, other: str) -> int:
        ENTERED.set()
        try:
            await until(GO_ON.is_set)
        except asyncio.CancelledError:
            CUT.set()
            raise
        return await self.context.actor(Probe, other).bump()

    async def block(self) -> None:
        ENTERED.set()
        GO_ON.wait(60)

    async def use_the_node(self) -> None:
        node = NODES.pop()
        for use in node.actor(Probe, "x").bump, lambda: node.transact(self.bump):
            with pytest.raises(ConfigurationError, match=r"use `self\.context`"):
                await use()

    async def chain(self, keys: list[str]) -> None:
        if keys:
            await self.context.actor(Probe, keys[0]).chain(keys[1:])

    async def shards(self) -> AsyncIterator[int]:
        yield self.context.shard

    async def complain(self) -> None:
        logging.getLogger("app").warning("%d complaints", 3, exc_info=ValueError("the reason"))


@actor("Purse")
class Purse(Funds):
    async def hand_on(self, other: str, cents: int) -> None:
        await self.context.actor(Purse, other).add(cents)

    async def pay(self, through: str, other: str, cents: int) -> None:
        async def both() -> None:
            await self.context.actor(Purse, through).hand_on(other, cents)
            await self.add(-cents)

        await self.context.transact(both)

    async def promise(self, other: str, cents: int) -> None:
        self.context.later("add", cents, to=self.context.actor("Purse", other), name=Name.PROMISE)

    async def die_while_holding(self, other: str) -> None:
        async def hold() -> None:
            await self.context.actor(Purse, other).add(1000)
            os.kill(os.getpid(), signal.SIGKILL)

        await self.context.transact(hold)


def sharded(name: str = "a", **settings: Any) -> OrbitNode:
    usual: dict[str, Any] = {"actors": [Probe, Purse], "shards": 2, "shard_carrier": "thread", "lease_duration": 60}
    return OrbitNode(node_id=name, port=0, **usual | settings)


def key(kind: type, shard: int, node: str = "a", *, skip: int = 0) -> str:
    """Return the key of an actor in this one of two shards, and on this node if both a and b host its type."""
    references = (AddressableReference.of(kind.__name__, str(number)) for number in count(skip * 1000))
    hosts = NodeId("a"), NodeId("b")
    return next(
        str(one.key) for one in references if (shard_of(one, 2), Placement().place(one, hosts)) == (shard, NodeId(node))
    )


async def total(node: OrbitNode, name: str) -> float:
    assert node.supervisor is not None
    await node.supervisor.command("report")
    values: list[Any] = [one.value for sample in node.samples() for one in sample.numbers() if one.name == name]
    return float(sum(values))


async def crossings(node: OrbitNode, call: Callable[[], Awaitable[object]]) -> float:
    before = await total(node, "orbit_shard_crossed_calls_total")
    await call()
    return await total(node, "orbit_shard_crossed_calls_total") - before


def slot_of(node: OrbitNode) -> Any:
    assert node.supervisor is not None
    return node.supervisor.slots[0]


@asynccontextmanager
async def cluster(folder: Path, **settings: Any) -> AsyncIterator[tuple[OrbitNode, OrbitNode]]:
    async with (
        sharded(data_dir=folder / "a", new_cluster=True, **settings) as a,
        sharded("b", data_dir=folder / "b", join=[a.url], **settings) as b,
    ):
        await until(lambda: all(len(node.directory.hosts_of("Purse")) == 2 for node in (a, b)))
        yield a, b


@pytest.fixture
def _firewall(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody answers at the ports that nodes name for their shards."""
    for module in ("node.local", "node.services.actors.shards"):
        monkeypatch.setattr(f"orbit_lite.{module}.shard_tags", lambda ports: shard_tags([1] * len(ports)))


# ---------------------------------------------------------------- calls


@pytest.mark.slow
@pytest.mark.parametrize("carrier", ["thread", "interpreter"])
async def test_an_actor_runs_in_the_shard_that_its_name_hashes_to(carrier: str) -> None:
    if carrier == "interpreter" and sys.version_info < (3, 14):
        with pytest.raises(ConfigurationError, match=r"needs CPython 3\.14"):
            sharded(shard_carrier=carrier)
        return
    async with sharded(shard_carrier=carrier, actors=[Account]) as node:
        for name in "abcdefgh":
            assert await node.actor(Account, name).credit(5) == 5
            reference = AddressableReference.of("Account", name)
            assert (node.actors.view(reference) is not None) == (shard_of(reference, 2) == 0)
        assert await total(node, "orbit_shard_actors") == 8


async def test_a_client_and_a_peer_dial_the_right_shard_even_for_new_actors() -> None:
    async with (
        sharded() as node,
        OrbitClient(node.url) as client,
        OrbitNode(port=0, seed_nodes={node.node_id: node.url}) as peer,
    ):
        await peer.wait_for_members(2)
        for number, caller in enumerate((client, peer), 1):
            while await crossings(node, caller.actor(Probe, key(Probe, 1)).where):
                pass
            for shard in (0, 1):
                new = caller.actor(Probe, key(Probe, shard, skip=number))
                assert await crossings(node, new.where) == 0
                assert [value async for value in new.shards()] == [shard]


@pytest.mark.usefixtures("_firewall")
async def test_a_blocked_port_costs_a_hop_and_raises_no_alarm(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "orbit_lite.shards")
    async with (
        sharded() as node,
        OrbitClient(node.url) as client,
        OrbitNode(port=0, seed_nodes={node.node_id: node.url}) as peer,
    ):
        await peer.wait_for_members(2)
        for caller in client, peer:
            probe = caller.actor(Probe, key(Probe, 1))
            caplog.clear()
            while "use the node's main port" not in caplog.text:
                assert await probe.where() == "a/1"
            assert await crossings(node, probe.where) == 1
            assert "ORB-1101" not in [getattr(record, "code", "") for record in caplog.records]
        assert {sample.value for sample in peer.samples() if sample.name == "orbit_breaker_state"} == {0}


async def test_a_client_follows_a_node_that_restarts_with_other_shards() -> None:
    async with sharded() as node, OrbitClient(node.url) as client:
        probe = client.actor(Probe, key(Probe, 1))
        while await crossings(node, probe.where):
            pass
        await node.stop()
        async with OrbitNode(node_id="a", port=node.port, actors=[Probe]):
            assert await probe.where() == "a/0"


async def test_a_peer_forgets_the_old_ports_of_a_node_that_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.node.services.actors.routes._LINGER", 0.0)
    async with OrbitNode(port=0) as peer:
        ports: list[int] = []
        for _ in range(2):
            async with sharded(seed_nodes={peer.node_id: peer.url}) as node:
                await peer.wait_for_members(2)
                while await crossings(node, peer.actor(Probe, key(Probe, 1)).where):
                    pass
                ports += read_ports(node.info.capabilities.tags)
                assert any(one.endpoint.endswith(f":{ports[-1]}") for one in peer.pool.stats.endpoints)
        if ports[0] not in (ports[1], node.port):
            await until(lambda: not any(one.endpoint.endswith(f":{ports[0]}") for one in peer.pool.stats.endpoints))


async def test_the_stream_of_orbit_rs_reaches_every_shard() -> None:
    async with sharded() as node, Channel.from_url(node.url) as channel:
        stream = InvocationStream(channel)
        request = InvocationRequest(AddressableReference.of("Probe", key(Probe, 1)), "where", "[]")
        assert json.loads(await stream.invoke(request, timeout=30)) == "a/1"
        await stream.close()


async def test_a_circle_of_calls_through_two_shards_is_found() -> None:
    async with sharded() as node:
        with pytest.raises(InvocationFailed, match="DeadlockError"):
            await node.actor(Probe, key(Probe, 1)).chain([key(Probe, 0), key(Probe, 1)])


async def test_a_class_that_is_registered_later_runs_in_every_shard_with_what_it_was_given() -> None:
    async with sharded(actors=[]) as node:
        node.register(Probe, greeting="hello ")
        assert await node.actor(Probe, key(Probe, 1)).where() == "hello a/1"


async def test_an_actor_that_uses_the_programs_node_is_told_to_use_its_context() -> None:
    async with sharded() as node:
        for found in node, sharded():  # a process finds a copy, made by its import of the program
            NODES.append(found)
            await node.actor(Probe, key(Probe, 1)).use_the_node()


async def test_an_actor_ends_in_its_shard_when_it_moves_to_a_new_node() -> None:
    async with sharded() as a:
        probe = a.actor(Probe, name := key(Probe, 1, "b"))
        assert await probe.where() == "a/1"
        async with sharded("b", seed_nodes={a.node_id: a.url}):
            await until(lambda: name in ENDED)
            assert await probe.where() == "b/1"


# ---------------------------------------------------------------- durable actors


@pytest.mark.slow
@pytest.mark.parametrize(("ports", "store"), [("blocked", "raft"), ("open", "postgresql")])
async def test_transactions_and_scheduled_calls_span_shards_and_nodes(
    tmp_path: Path, ports: str, store: str, request: pytest.FixtureRequest
) -> None:
    if ports == "blocked":
        request.getfixturevalue("_firewall")
    names = payer, through, payee = key(Purse, 1), key(Purse, 1, "b"), key(Purse, 0, "b")
    settings = {"state": request.getfixturevalue("database_url")} if store == "postgresql" else {}
    async with cluster(tmp_path, **settings) as (a, b):
        assert [view.node.id.key for view in a.directory.members()] == ["a", "b"]
        await b.actor(Purse, payer).add(10)
        await b.actor(Purse, payer).pay(through, payee, 7)
        with pytest.raises(InvocationFailed, match="insufficient funds"):
            await b.actor(Purse, payer).pay(through, payee, 7)
        await a.actor(Purse, payer).promise(through, 1)
        while not await a.actor(Purse, through).add(0):
            pass

        async def balances() -> list[int]:
            return [await a.actor(Purse, name).add(0) for name in names]

        assert await a.transact(balances) == [3, 1, 7]
        claims = 0.0  # a commit ends no actor's life, unless a busy shard misses it
        while claims != (claims := await total(b, "orbit_actor_claims_total")):
            for cents in 1, -1:
                await a.transact(a.actor(Purse, through).add, cents)
            await balances()
        purses = await b.actors.references("Purse")
        assert len(purses) == 2
        await b.actors.move(purses)
        assert await a.transact(balances) == [3, 1, 7]
        assert await total(b, "orbit_actor_claims_total") >= claims + 2, "rebalancing reaches every shard"


async def test_state_survives_a_change_of_the_number_of_shards(tmp_path: Path) -> None:
    for cents, shards in enumerate((2, 1, 3), 1):
        async with sharded(data_dir=tmp_path, shards=shards) as node:
            assert await node.actor(Purse, key(Purse, 1)).add(1) == cents


# ---------------------------------------------------------------- failures


@pytest.mark.slow
async def test_a_dead_shard_is_replaced_and_its_locks_end(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with sharded(data_dir=tmp_path, shard_carrier="process") as node, Channel.from_url(node.url) as channel:
        here, there = (node.actor(Probe, key(Probe, shard)) for shard in (0, 1))
        await here.bump()
        await node.actor(Purse, key(Purse, 1)).add(5)
        await there.complain()
        epoch, calls = await there.epoch(), await total(node, "orbit_shard_calls_total")
        fatal = write_call(AddressableReference.of("Purse", key(Purse, 1)), "die_while_holding", f'["{key(Purse, 0)}"]')
        with pytest.raises(OrbitError):
            await ActorPeer(channel).invoke(fatal, timeout=30)  # which retries nothing
        assert await here.bump() == 2
        assert [await node.actor(Purse, key(Purse, shard)).add(0) for shard in (0, 1)] == [0, 5]
        assert await there.epoch() > epoch
        assert await total(node, "orbit_shard_restarts_total") == 1
        assert await total(node, "orbit_shard_calls_total") >= calls + 4, "counters go on"
    assert "shard 1 has ended (signal 9), and is replaced" in caplog.text
    assert ("app", logging.WARNING, "3 complaints") in caplog.record_tuples
    assert "ValueError: the reason" in caplog.text


async def test_a_shard_that_hangs_makes_the_node_unready_and_is_replaced_after_a_lease() -> None:
    async with sharded() as node:
        slot_of(node).tick(6.0)
        assert node.readiness().problems[0].startswith("shard 1 does not answer")
        assert node.readiness().is_live
        slot_of(node).tick(node.config._lease_duration)
        await until(lambda: node.readiness().is_ready)
        assert await total(node, "orbit_shard_restarts_total") == 1


async def test_a_shard_refuses_to_replace_one_of_another_version(monkeypatch: pytest.MonkeyPatch) -> None:
    async with sharded() as node:
        monkeypatch.setattr("orbit_lite.node.shards.shard.__version__", "99")
        slot_of(node).tick(2 * node.config._lease_duration)
        await until(lambda: "orbit-lite 99 is installed now" in "".join(node.readiness().problems))
        assert not node.readiness().is_ready


async def test_a_blocked_shard_does_not_hold_up_a_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.node.shards.supervisor._OVERTIME", 0.0)
    async with sharded() as node:
        await node.actor(Probe, key(Probe, 0)).bump()
        call = asyncio.ensure_future(node.actor(Probe, key(Probe, 1)).block())
        await until(ENTERED.is_set)
        call.cancel()
        await node.actors.drain(0.0)
        assert [key(Probe, 0)] == ENDED
        GO_ON.set()
        # Its replacement drains, too.
        await until(lambda: key(Probe, 1) in ENDED and slot_of(node).link and slot_of(node).report.plain_samples)
        async with Channel("127.0.0.1", read_ports(node.info.capabilities.tags)[0]) as channel:
            new = write_call(AddressableReference.of("Probe", key(Probe, 1)), "bump", "[]")
            with pytest.raises(DrainingError):
                await ActorPeer(channel).invoke(new, timeout=30)


async def test_the_shards_of_a_lone_node_need_no_word_from_shard_0_until_another_joins(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("orbit_lite.node.shards.supervisor._SILENCE", 0.0)  # any silence is too long
    async with sharded(data_dir=tmp_path) as node:
        probe = node.actor(Probe, key(Probe, 1), timeout=20)
        assert await probe.bump() == 1
        call = asyncio.ensure_future(probe.block())
        await until(ENTERED.is_set)
        with pytest.raises(ChangeRefused, match="shard"):
            await node.consensus.add_node(NodeId("b"), learner=True, timeout=0.05)
        assert node.consensus.get_cluster_nodes() == [node.node_id]
        GO_ON.set()
        await call
        await node.consensus.add_node(NodeId("b"), learner=True)
        with pytest.raises(OrbitError):
            await node.actor(Probe, key(Probe, 1), timeout=0.2).bump()


@pytest.mark.slow
async def test_each_shard_of_a_node_that_is_cut_off_says_so_and_gives_calls_back(tmp_path: Path) -> None:
    async def is_cut_off(channel: Channel) -> bool:
        return (await lite.ShardsStub(channel).describe(lite.DescribeShardRequest())).is_cut_off

    async with (
        cluster(tmp_path, failover_timeout=4) as (a, b),
        sharded("c", data_dir=tmp_path / "c", join=[a.url], actors=[], shards=1, failover_timeout=4) as c,
    ):
        await until(lambda: len(b.consensus.core.configuration.voters) == 3)
        [port] = read_ports(b.info.capabilities.tags)
        async with Channel("127.0.0.1", b.port) as first, Channel("127.0.0.1", port) as second:
            assert await b.actor(Probe, key(Probe, 1, "b")).bump() == 1
            assert not await is_cut_off(second)
            await asyncio.gather(a.stop(), c.stop())
            while not await is_cut_off(first):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            await b.supervisor.command("report")  # the node's state precedes each message to a shard
            assert await is_cut_off(second)
            call = write_call(AddressableReference.of("Probe", key(Probe, 1, skip=1)), "bump", "[]", "call-1")
            with pytest.raises(LeaseExpired):
                await lite.ActorsStub(second).invoke(call, timeout=3600)


async def test_a_shard_stops_its_actors_by_its_own_clock_while_shard_0_is_frozen(tmp_path: Path) -> None:
    async with sharded(data_dir=tmp_path) as node:
        call = asyncio.ensure_future(node.actor(Probe, key(Probe, 1)).bump_later("x"))
        await until(ENTERED.is_set)
        slot_of(node).link.before_flush = None
        slot_of(node).link.tell("set_lease", time.monotonic() + 0.05)
        slot_of(node).link.flush()
        assert CUT.wait(30), "this blocks shard 0"
        with pytest.raises(LeaseExpired):
            await call


@pytest.mark.parametrize("shard", [0, 1])
async def test_a_drain_lets_running_methods_call_other_shards_and_refuses_new_calls(shard: int) -> None:
    async with sharded() as node, OrbitClient(node.url, request_timeout=30) as client:
        first, second = key(Probe, shard), key(Probe, 1 - shard)
        await node.actor(Probe, second).bump()
        call = asyncio.ensure_future(client.actor(Probe, first).bump_later(second))
        await until(ENTERED.is_set)
        drain = asyncio.create_task(node.drain())
        await until(lambda: "draining" in repr(node.actors))
        await total(node, "")  # the other shard has heard of it, too
        with pytest.raises(DrainingError):
            await node.actor(Probe, second).bump()
        GO_ON.set()
        assert await call == 2
        assert (await drain).completed
        assert sorted(ENDED) == sorted([first, second])
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", read_ports(node.info.capabilities.tags)[0])


# ---------------------------------------------------------------- security


@pytest.mark.slow
async def test_a_call_keeps_identity_deadline_and_rules_on_every_way(authority: Any, tmp_path: Path) -> None:
    """The node's certificate is of a foreign authority, so even the Unix sockets check its host name."""
    issued, tokens = authority.issue(dns="127.0.0.1"), tmp_path / "tokens"
    tokens.touch(0o600)
    tokens.write_text("shop client 0123456789abcdefghij\naudit client jihgfedcba9876543210\n")
    rules: dict[str, Any] = {
        "allow": [{"actor": "Probe", "names": ["shop"]}],
        "identities": {"spiffe://test/someone": "orbit://default/a?roles=node"},
    }
    security = SecurityConfig(
        certificate=issued.certificate, key=issued.key, roots=issued.roots, tokens=tokens, **rules
    )
    trusting = ssl.create_default_context(cafile=str(authority.roots))
    async with sharded(security=security) as node:
        for port, shard in product((node.port, *read_ports(node.info.capabilities.tags)), (0, 1)):
            url = f"https://127.0.0.1:{port}"
            async with OrbitClient(url, ssl=trusting, token="0123456789abcdefghij", request_timeout=20) as client:
                name, left = await client.actor(Probe, key(Probe, shard)).caller()
                assert (name, left < 25) == ("shop (client)", True)
            for token in ("jihgfedcba9876543210", None):
                async with OrbitClient(url, ssl=trusting, token=token) as client:
                    with pytest.raises(AuthenticationError):
                        await client.actor(Probe, key(Probe, shard)).caller()


@pytest.mark.usefixtures("authority")  # skips where nothing signs
async def test_every_shard_refuses_a_revoked_certificate(tmp_path: Path) -> None:
    async with sharded(data_dir=tmp_path, new_cluster=True, secure=True) as node:
        token = JoinToken.parse((await node.invite("client")).partition("@")[0])
        (await join(token, [node.url], "ann", ())).write(file := tmp_path / "ann.pem")
        url = f"https://127.0.0.1:{read_ports(node.info.capabilities.tags)[0]}"
        async with OrbitClient(url, cluster_file=file) as client:
            assert await client.actor(Probe, key(Probe, 1)).where() == "a/1"
            await node.consensus.propose(CERTIFICATES, encode(Revoke("ann", int(time.time()))))
            await total(node, "")
            with pytest.raises(OrbitError):  # on the connection that it has
                await client.actor(Probe, key(Probe, 1)).where()
        async with OrbitClient(url, cluster_file=file) as client:
            with pytest.raises(AuthenticationError, match="revoked"):
                await client.actor(Probe, key(Probe, 1)).where()


async def test_only_nodes_may_have_a_request_relayed_to_a_shard() -> None:
    async with sharded() as node, Channel.from_url(node.url, metadata={"orbit-shard": "1"}) as channel:
        with pytest.raises(OrbitError, match="only nodes"):
            await channel.unary_unary("/orbit.lite.Transactions/Invoke", b"", bytes)


async def test_the_unix_sockets_are_private_and_go_with_the_node() -> None:
    async with sharded() as node:
        assert node.supervisor is not None
        folder = Path(node.supervisor.listener.getsockname()).parent
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert not folder.exists()


# ---------------------------------------------------------------- operators


async def test_status_actors_and_metrics_cover_all_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.node.shards.supervisor._PATIENCE", 30.0)
    async with sharded() as node, Channel.from_url(node.url) as channel:
        references = [AddressableReference.of("Probe", key(Probe, shard)) for shard in (0, 1)]
        for reference in references:
            await node.actor(Probe, reference.key).bump()
        admin = AdminClient(channel)
        assert (await admin.status()).active_actors == 2
        assert [view.reference for view in (await admin.actors()).actors] == references
        assert await admin.view(references[1]) is not None
        assert await total(node, "orbit_actor_call_duration_seconds_count") == 2
        samples = list(node.samples())
        assert len({sample.series for sample in samples}) == len(samples)
        assert {sample.name for sample in samples} <= HELP.keys(), (
            "say in HELP of orbit_lite/telemetry/families.py what the new metric measures"
        )


async def test_a_shard_port_that_is_taken_names_its_option() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(IoError, match="--shard-port"):
        await sharded(shard_port=taken.getsockname()[1]).start()
