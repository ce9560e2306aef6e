"""The server closes idle, old and surplus connections without losing a call."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import Channel, ConnectionPool, ServerConfig, TransportConfig
from orbit_lite.rpc.server.upkeep import Upkeep, affordable_connections
from tests.helpers.echo import PATH, Serve, Served, echo_once
from tests.helpers.waiting import until

pytestmark = pytest.mark.same_everywhere


@dataclass
class Kept:
    made_at: float = 0.0
    idle_since: float = 0.0
    is_idle: bool = True
    is_retiring: bool = False
    has_certificate: bool = False
    is_known: bool = False
    owner: str = "anyone"
    ended: list[str] = field(default_factory=list)

    def retire(self) -> None:
        self.is_retiring = True
        self.ended.append("retired")

    def close(self, reason: str) -> None:
        self.ended.append(reason)


def test_connections_that_are_idle_for_too_long_are_retired_and_used_ones_are_not() -> None:
    upkeep = Upkeep(ServerConfig(max_connection_idle=300.0))
    idle, fresh, busy = Kept(), Kept(idle_since=100.0), Kept(is_idle=False)
    upkeep.look([idle, fresh, busy], 300.0)
    assert [kept.ended for kept in (idle, fresh, busy)] == [["retired"], [], []]


def test_old_ones_are_retired_within_a_tenth_of_their_age_and_closed_after_their_grace() -> None:
    upkeep = Upkeep(ServerConfig(max_connection_idle=None, max_connection_age=100.0, max_connection_age_grace=5.0))
    busy = [Kept(made_at=number / 7, is_idle=False) for number in range(50)]
    upkeep.look(busy, 89.0)
    assert not any(kept.ended for kept in busy)
    upkeep.look(busy, 97.0)
    assert 0 < sum(bool(kept.ended) for kept in busy) < 50, "they do not all go at once"
    upkeep.look(busy, 118.0)
    assert all(kept.ended[0] == "retired" for kept in busy)
    upkeep.look(busy, 125.0)
    assert all(kept.ended[-1].endswith("the grace after it have passed") for kept in busy)


@pytest.mark.parametrize(("grace", "now", "is_closed"), [(50, 139, False), (50, 161, True), (None, 10_000, False)])
def test_a_retiring_connection_is_closed_only_when_its_grace_has_passed(grace, now, is_closed):
    upkeep = Upkeep(ServerConfig(max_connection_age=100, max_connection_age_grace=grace))
    old = Kept(is_idle=False, is_retiring=True)
    upkeep.look([old], now)
    assert any("grace" in reason for reason in old.ended) == is_closed


def test_the_oldest_idle_connection_makes_room_or_else_the_new_one_goes() -> None:
    upkeep = Upkeep(ServerConfig(max_connections=2))
    old, older, new = Kept(idle_since=2.0), Kept(idle_since=1.0), Kept(idle_since=3.0)
    upkeep.make_room([old, new], new, 2)
    assert (old.ended, new.ended) == ([], [])
    upkeep.make_room([old, older, new], new, 3)
    assert (old.ended, older.ended, new.ended) == ([], ["too many connections"], [])
    busy = Kept(is_idle=False)
    upkeep.make_room([busy, busy, new], new, 3)
    assert new.ended == ["too many connections"]


def test_a_closing_connection_is_not_closed_again_to_make_room() -> None:
    """Several may arrive in one turn of the loop, before the closed ones are gone."""
    upkeep = Upkeep(ServerConfig(max_connections=2))
    open_now = [Kept(idle_since=float(number)) for number in range(2)]
    for number in range(2, 6):
        open_now.append(Kept(idle_since=float(number)))
        assert upkeep.make_room(open_now, open_now[-1], len(open_now))
    assert [bool(kept.ended) for kept in open_now] == [True] * 4 + [False] * 2


@pytest.mark.parametrize(
    ("files", "connections"),
    [(1024, 768), (256, 192), (128, 64), (64, 32), (1, 1), (20_000, 10_000), (1 << 30, 10_000), (None, 10_000)],
)
def test_a_server_leaves_files_for_others(files: int | None, connections: int) -> None:
    assert affordable_connections(files) == connections
    assert Upkeep(ServerConfig(), files).max_connections == connections
    assert Upkeep(ServerConfig(max_connections=5), files).max_connections == 5


@pytest.mark.parametrize(("options", "interval"), [({"max_connection_idle": None}, 360.0), ({}, 30.0)])
def test_each_limit_is_kept_to_a_tenth(options: dict[str, Any], interval: float) -> None:
    assert Upkeep(ServerConfig(**options)).interval == interval


def test_peers_with_certificates_come_again_after_an_hour() -> None:
    upkeep = Upkeep(ServerConfig())
    known, unknown = Kept(has_certificate=True, is_idle=False), Kept(is_idle=False)
    for at in (3200.0, 4000.0):
        upkeep.look([known, unknown], at)
        assert unknown.ended == []
        assert known.ended == (["retired"] if at > 3960 else [])


def test_one_identity_cannot_take_all_connections() -> None:
    upkeep = Upkeep(ServerConfig(max_connections=8))
    shop = [Kept(owner="shop", idle_since=float(-number)) for number in range(3)]
    others = [Kept(owner=str(number), idle_since=-9.0) for number in range(4)]
    upkeep.limit_owner([*shop[:2], *others], shop[1])
    assert not any(kept.ended for kept in (*shop, *others))
    upkeep.limit_owner([*shop, *others], shop[2])
    assert [kept.ended for kept in shop] == [[], ["this identity has too many connections"], []]


def test_strangers_take_no_place_from_known_peers() -> None:
    upkeep = Upkeep(ServerConfig(max_connections=2))
    known, stranger, new = Kept(is_known=True), Kept(idle_since=5.0, is_idle=False), Kept(is_idle=False)
    upkeep.make_room([known, stranger, new], new, 3)
    assert [bool(kept.ended) for kept in (known, stranger, new)] == [False, False, True]


def test_a_known_peer_takes_the_place_of_a_stranger_even_in_a_call() -> None:
    upkeep = Upkeep(ServerConfig(max_connections=2))
    first, second, new = (Kept(made_at=at, is_idle=False, is_known=at == 9.0) for at in (1.0, 2.0, 9.0))
    upkeep.make_room([second, first, new], new, 3)
    assert [bool(kept.ended) for kept in (first, second, new)] == [True, False, False]


def test_one_host_cannot_keep_out_the_others_by_endless_calls() -> None:
    """Else nobody could ask for the node's health, and its orchestrator would restart it."""
    upkeep = Upkeep(ServerConfig(max_connections=3))
    flood = [Kept(owner="flood", made_at=at, is_idle=False) for at in (2.0, 1.0, 3.0)]
    probe = Kept(owner="probe", made_at=9.0, is_idle=False)
    upkeep.make_room([*flood, probe], probe, 4)
    assert [bool(kept.ended) for kept in (*flood, probe)] == [False, True, False, False]
    another = Kept(owner="flood", made_at=10.0, is_idle=False)
    upkeep.make_room([flood[0], flood[2], probe, another], another, 4)
    assert another.ended


def test_calls_of_hosts_with_a_fair_share_are_not_cut_off() -> None:
    upkeep = Upkeep(ServerConfig(max_connections=20))
    fair = [Kept(owner=str(number % 5), is_idle=False) for number in range(20)]
    new = Kept(owner="new", is_idle=False)
    upkeep.make_room([*fair, new], new, 21)
    assert new.ended
    assert not any(kept.ended for kept in fair)


async def fewer_than(count: int, served: Served) -> None:
    await until(lambda: served.server.connections < count, within=10)  # a server tells nobody


@pytest.mark.parametrize("size", [1, 300_000])
@pytest.mark.parametrize("pooled", [False, True], ids=["channel", "pool"])
async def test_no_call_is_lost_when_connections_come_of_age(serve: Serve, size: int, pooled: bool) -> None:
    """This includes calls that wait for a free stream or for room to send when the GOAWAY arrives."""
    ports: set[int] = set()

    async def note(stream: Any) -> None:
        ports.add(stream.peer.port)
        await echo_once(stream)

    config = ServerConfig(max_connection_age=0.1, max_concurrent_streams=4, cancel_grace=1.0)
    served = await serve(note, server_config=config)
    message = StringValue("x" * size)
    async with ConnectionPool(TransportConfig(max_connections_per_endpoint=1)) as pool:
        channel = pool.channel(served.channel.endpoint.url) if pooled else served.channel

        async def work() -> None:
            while len(ports) < 4:
                assert await channel.unary_unary(PATH, message, StringValue) == message

        await asyncio.gather(*[work() for _ in range(16)])


async def test_a_server_closes_what_nobody_uses(serve: Serve) -> None:
    served = await serve(echo_once, server_config=ServerConfig(max_connection_idle=0.1, cancel_grace=1.0))
    await served.unary("x")
    await fewer_than(1, served)
    assert await served.unary("y") == "y", "the next call dials again"


async def test_over_the_limit_idle_connections_go_and_the_log_says_so_once(
    serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    served = await serve(echo_once, server_config=ServerConfig(max_connections=2, cancel_grace=1.0))
    channels = [Channel("127.0.0.1", served.server.port) for _ in range(20)]
    await asyncio.gather(*[channel.connect() for channel in channels])
    await fewer_than(3, served)
    assert await served.unary("x") == "x"
    assert [record.getMessage()[:23] for record in caplog.records] == ["2 connections are open,"]
    for channel in channels:
        channel.close()
        await channel.wait_closed()
