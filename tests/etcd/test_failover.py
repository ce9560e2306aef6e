"""Members of a real etcd die, hang, and lose their quorum."""

from __future__ import annotations

import asyncio
import itertools
import random
import socket
from collections import Counter
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import Executed, OrbitError
from orbit_lite.etcd import Etcd, LeaseExpired, failover
from orbit_lite.etcd.cursor import has_watch_fixes
from orbit_lite.etcd.failover import outlast
from orbit_lite.etcd.methods import PUT
from orbit_lite.rpc import Server, Unavailable
from orbit_lite.testing.etcd import LocalEtcd
from tests.helpers.echo import Service

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def put(etcd: Etcd, key: str) -> None:
    """Put a key once, even if a busy machine causes another election."""
    await outlast(lambda: etcd.create(key, ""), "the test")


async def test_a_client_survives_a_killed_member_and_a_lost_quorum(cluster: LocalEtcd) -> None:
    etcd = Etcd(cluster.url, user="me", password="unchecked", timeout=30)
    async with etcd, etcd.watch("", prefix=True) as watch:
        lease = await etcd.grant(600)
        await cluster.kill(first := cluster.endpoints.index(etcd.endpoint))
        await cluster.leader()
        await put(etcd, "a")
        await lease.renew()
        assert (await anext(watch)).key == "a"

        await cluster.kill(*{0, 1, 2} - {first, cluster.endpoints.index(etcd.endpoint)})
        while not any("no leader" in str(status.problems) for status in await etcd.status()):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        one_round = mock.patch.object(failover, "BACKOFF", Backoff(1.0, low=100.0, high=100.0))
        with one_round, pytest.raises(OrbitError, match="no leader") as caught:
            await etcd.put("refused", "")
        assert caught.value.executed is Executed.NO
        reading = asyncio.create_task(anext(watch))
        etcd._failover.login.renew_at = 0.0  # the token is due, and only a leader gives a new one
        assert await etcd.get("a", stale=True) is not None

        await cluster.start(first)
        await put(etcd, "b")
        assert (await reading).key == "b"


async def test_a_hanging_member_is_left_and_a_write_to_it_is_not_repeated(cluster: LocalEtcd) -> None:
    async with Etcd(cluster.url, timeout=30) as etcd:
        await put(etcd, "a")
        async with etcd.watch("b") as watch:
            etcd._failover.timeout = 1.0
            cluster.pause(cluster.endpoints.index(etcd.endpoint))
            reading = asyncio.create_task(anext(watch))
            with pytest.raises(TimeoutError) as caught:
                await etcd.put("unknown", "", timeout=0.5)
            assert isinstance(caught.value, OrbitError)
            assert (caught.value.executed, caught.value.attempt) == (Executed.MAYBE, 1)
            await put(etcd, "b")
            assert (await reading).key == "b"
            assert await etcd.get("unknown", timeout=30) is None


@pytest.mark.parametrize("later", [["127.0.0.2", "127.0.0.1"], ["127.0.0.1"]], ids=["both", "the name has moved"])
async def test_a_client_finds_another_member_behind_the_same_name(
    server: LocalEtcd, monkeypatch: pytest.MonkeyPatch, later: list[str]
) -> None:
    async def leaderless(call: object) -> None:
        raise Unavailable("etcdserver: no leader")

    port, look_up = int(server.endpoints[0].rpartition(":")[2]), socket.getaddrinfo

    def members(host: str, *rest: Any, **options: Any) -> list[Any]:
        if host == "gone.test":
            raise socket.gaierror("no such name")
        hosts = [host] if host != "etcd.test" else later if first.stats.errors else ["127.0.0.2"]
        return [found for one in hosts for found in look_up(one, *rest, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", members)
    async with Server([Service(leaderless, message=bytes, path=PUT.path)]) as first:
        try:
            await first.start("127.0.0.2", port)
        except OrbitError:
            pytest.skip("this system has only one loopback address")
        async with Etcd(f"etcd://etcd.test:{port},gone.test", timeout=10) as etcd:
            await etcd.put("a", "")
            assert first.stats.errors


async def test_the_status_tells_if_the_endpoints_are_not_one_cluster(server: LocalEtcd, tmp_path: Path) -> None:
    async with (
        LocalEtcd(tmp_path, election_timeout=0.1) as other,
        Etcd(",".join(server.endpoints + other.endpoints)) as etcd,
    ):
        first, second = await etcd.status(timeout=30)
    assert not first.problems
    assert f"another cluster than {first.endpoint}" in second.problems[0]


async def test_a_block_ends_when_its_lease_cannot_be_renewed(server: LocalEtcd, etcd: Etcd) -> None:
    try:
        with pytest.raises(LeaseExpired, match="not renewed within 1 s"):  # noqa: PT012
            async with etcd.lease(1):
                server.pause(0)
                await asyncio.Event().wait()
    finally:
        server.resume(0)


@pytest.mark.crash
async def test_progress_keeps_a_quiet_watch_ahead_of_compaction(server: LocalEtcd) -> None:
    async with Etcd(server.url, timeout=1) as etcd, etcd.watch("quiet") as watch:
        if not has_watch_fixes((await etcd.status())[0].version):
            pytest.skip("this etcd answers requests for progress too early")
        reading = asyncio.create_task(anext(watch))
        await etcd.put("other", "")
        await etcd.compact(revision := await etcd.put("other", ""))
        while watch.revision < revision:
            await etcd.status()
        await server.kill(0)
        await server.start(0)
        assert await etcd.put("quiet", "") == (await reading).revision


@pytest.mark.crash
@pytest.mark.timeout(300)
async def test_many_faults_lose_no_event_and_no_lease_and_executed_is_true(cluster: LocalEtcd) -> None:
    outcomes: dict[str, Executed] = {}
    seen, numbers, is_over = Counter[str](), itertools.count(), False

    async def write() -> None:
        while not is_over:
            key = f"{next(numbers)}"
            try:
                await etcd.put(key, "")
                outcomes[key] = Executed.YES
            except OrbitError as error:
                outcomes[key] = error.executed
            await asyncio.sleep(0.01)

    async def read() -> None:
        while "end" not in seen:
            seen[(await anext(watch)).key] += 1

    async with Etcd(cluster.url, timeout=2) as etcd, etcd.lease(15), etcd.watch("", prefix=True) as watch:
        reader, writers = asyncio.create_task(read()), asyncio.gather(*(write() for _ in range(4)))
        for _ in range(20):
            used = cluster.endpoints.index(etcd.endpoint)
            if victims := random.choice([{used}, {used, await cluster.leader()}, {0, 1, 2} - {used}, set()]):
                await cluster.kill(*victims)
                await asyncio.sleep(random.uniform(0, 3))
                await cluster.start(*victims)
            else:
                cluster.pause(used)
                await asyncio.sleep(random.uniform(0, 3))
                cluster.resume(used)
            await asyncio.sleep(1)
        is_over = True
        await writers
        await put(etcd, "end")
        await reader
        stored = await etcd.get_prefix("", revision=watch.revision, timeout=30)
    assert seen == Counter(stored.keys())
    assert all(how is Executed.MAYBE or (key in stored) is (how is Executed.YES) for key, how in outcomes.items())
