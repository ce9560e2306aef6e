"""A node gets actors only when it can serve them, and is of use to its callers until then."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import pytest

from orbit_lite import Indexed, OrbitClient, OrbitNode, actor
from orbit_lite.actors import ActorAccess
from orbit_lite.errors import OrbitError, StateUnavailable
from orbit_lite.node.cluster.database import PostgresStorage
from orbit_lite.raft import RaftConfig
from tests.helpers.bank import Funds
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow

KEYS = [str(number) for number in range(20)]

Start = Callable[..., Awaitable[OrbitNode]]
may_copy = threading.Event()


class Ballast:
    """A large state, whose copy lasts for as long as the test wants."""

    applied_index = 0

    def apply(self, index: int, data: bytes) -> bytes:
        self.applied_index = index
        return b""

    def sync(self) -> None:
        pass

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        may_copy.wait(60)
        return self.applied_index, iter([b"gigabytes"])

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        list(pieces)
        self.applied_index = index


@dataclass
class Balance:
    cents: Annotated[int, Indexed] = 0


@actor("Account")
class Account(Funds):
    state: Balance


@actor("Greeter")
class Greeter:
    async def greet(self) -> str:
        return "hello"


@pytest.fixture
async def start(tmp_path: Path) -> AsyncIterator[Start]:
    """Start nodes with a short log, and with leases that never end by themselves. The first one founds the cluster."""
    consensus = RaftConfig(snapshot_trailing_entries=0)
    async with Cluster(tmp_path, actors=[Account], lease_duration=600.0, consensus=consensus) as cluster:
        may_copy.clear()
        yield lambda name, **settings: cluster.add(name, machines={"ballast": Ballast()}, **settings)
        may_copy.set()


async def drop_log(node: OrbitNode) -> None:
    await node.consensus.propose("ballast", b"x")
    await node.consensus.take_snapshot()


async def credit_all(way: ActorAccess) -> set[int]:
    return set(await asyncio.gather(*(way.actor(Account, key).credit(1) for key in KEYS)))


async def transfer(way: ActorAccess) -> int:
    await way.actor(Account, "from").credit(-5)
    return await way.actor(Account, "to").credit(5)


def hosts(node: OrbitNode, actor_type: str = "Account") -> set[str]:
    return {host.key for host in node.directory.hosts_of(actor_type)}


async def test_a_node_that_joins_gets_no_actors_and_forwards_calls_until_it_has_the_state(start: Start) -> None:
    one = await start("one")
    await drop_log(one)
    late = await start("late", actors=[Account, Greeter])
    greeting = asyncio.ensure_future(late.actor(Greeter, "only here").greet())

    assert await credit_all(late) == {1}
    assert await credit_all(one) == {2}
    async with OrbitClient(late.url) as client:
        assert await credit_all(client) == {3}
        assert await client.transact(transfer, client) == 5
    assert await late.transact(transfer, late) == 10
    assert await late.find(Account, cents=3).count() == len(KEYS)
    assert hosts(one) == {"one"}
    assert "does not have the cluster's state" in late.readiness().problems[0]

    may_copy.set()
    assert await greeting == "hello"
    await until(lambda: late.readiness().is_ready and hosts(one) == {"one", "late"})
    assert await late.transact(transfer, late) == 15


async def test_the_actors_of_a_killed_node_move_while_it_copies_after_a_quick_restart(start: Start) -> None:
    one = await start("one")
    late = await start("late")
    await one.wait_for_members(2)
    assert await credit_all(one) == {1}
    late.directory._registration.info = None  # as after a kill, it says no goodbye
    await late.stop()
    await drop_log(one)

    await start("late")
    assert await credit_all(one) == {2}
    assert hosts(one) == {"one"}


async def test_a_running_member_that_needs_a_copy_gives_up_its_actors(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = await start("one")
    late = await start("late", failover_timeout=4.0)  # its heartbeats go on
    await one.wait_for_members(2)
    assert await credit_all(one) == {1}

    def refuse(*_: object, **__: object) -> None:
        raise OrbitError("lost")

    with monkeypatch.context() as patch:
        patch.setattr(late.consensus, "_receive", refuse)
        await drop_log(one)

    assert await credit_all(one) == {2}
    assert await credit_all(late) == {3}
    assert hosts(one) == {"one"}
    may_copy.set()
    await until(lambda: hosts(one) == {"one", "late"})


async def test_a_node_gets_no_durable_actors_until_it_has_reached_its_database(
    start: Start, database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: PostgresStorage) -> None:
        raise StateUnavailable("the database is out of reach")

    one = await start("one", state=database_url)
    assert await one.actor(Account, "first").credit(1) == 1
    with monkeypatch.context() as patch:
        patch.setattr(PostgresStorage, "_check_schema", fail)
        await start("late", state=database_url, actors=[Account, Greeter])
        await one.wait_for_members(2)
        assert await credit_all(one) == {1}
        assert await one.actor(Greeter, "").greet() == "hello"
        assert hosts(one) == {"one"}
    await until(lambda: hosts(one) == {"one", "late"})


async def test_calls_wait_while_no_host_has_reached_its_database(
    start: Start, database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: PostgresStorage) -> None:
        raise StateUnavailable("the database is out of reach")

    with monkeypatch.context() as patch:
        patch.setattr(PostgresStorage, "_check_schema", fail)
        one = await start("one", state=database_url)
        credit = asyncio.ensure_future(one.actor(Account, "first").credit(1))
        await until(lambda: "has not reached their state" in (one.directory.awaited("Account") or ""))
    assert await credit == 1


async def test_with_a_directory_a_node_that_copies_gets_no_actors_and_forwards_calls(start: Start, database_url):
    settings = {"directory": database_url, "failover_timeout": 4}
    one = await start("one", **settings)
    await until(lambda: one.readiness().is_ready)
    await drop_log(one)
    late = await start("late", **settings)

    assert await credit_all(late) == {1}
    assert await credit_all(one) == {2}
    assert hosts(one) == {"one"}

    may_copy.set()
    await until(lambda: hosts(one) == {"one", "late"})
    assert await credit_all(late) == {3}
