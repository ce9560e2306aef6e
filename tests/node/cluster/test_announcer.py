"""Only a node that answers at its announced address counts as a member. Real sockets on loopback."""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any, Protocol

import pytest

from orbit_lite.actors import actor
from orbit_lite.directory import Placement
from orbit_lite.directory.announced.directory import AnnouncedDirectory
from orbit_lite.errors import ClusterError, OrbitError, TimeoutError
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_lite.node import OrbitNode
from orbit_lite.node.admin.status.administration import Administration
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.rpc import Channel, InvalidArgument
from orbit_lite.services import AdminClient
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import settle, until


@actor("Tally")
class Tally:
    running = 0
    most = 0

    async def work(self) -> int:
        """Return how many calls of this actor run now, in all of its lives."""
        Tally.running += 1
        Tally.most = max(Tally.most, Tally.running)
        for _ in range(20):
            await asyncio.sleep(0)
        Tally.running -= 1
        return Tally.running


class Start(Protocol):
    async def __call__(self, key: str, *seeds: OrbitNode, **settings: Any) -> OrbitNode: ...


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nodes wait for each other as long as necessary, however busy the machine is."""
    for name in ("_JOIN", "_MOVE", "_LEAVE"):
        monkeypatch.setattr(f"orbit_lite.node.cluster.announced.{name}", 30.0)
    for name in ("_ANNOUNCEMENT", "_QUESTION"):
        monkeypatch.setattr(f"orbit_lite.node.cluster.announcer.{name}", 30.0)


@pytest.fixture
async def start() -> AsyncIterator[Start]:
    """Start a node that announces itself to `seeds`; it is stopped after the test."""
    async with Cluster(actors=[Tally], announce_interval=0.1, lease_duration=5.0, drain_timeout=1.0) as cluster:
        yield cluster.start_beside


def announcement(key: str, url: str, *, types: tuple[str, ...] = ("Tally",), incarnation: int = 1) -> Announcement:
    info = NodeInfo(NodeId(key), url, 1, NodeCapabilities(types))
    return Announcement(info, "default", incarnation)


def members(node: OrbitNode) -> dict[str, str]:
    return {view.node.id.key: view.node.url for view in node.directory.members()}


async def tell(node: OrbitNode, announced: Announcement) -> None:
    """Announce to the node as a stranger would, over a connection of its own."""
    async with Channel.from_url(node.url) as channel:
        await AdminClient(channel).announce(announced)


# ---------------------------------------------------------------- what strangers say


async def test_an_address_that_does_not_answer_is_no_member_and_is_not_dialled_again(
    start: Start, free_port: int
) -> None:
    node = await start("n1")
    url = f"http://127.0.0.1:{free_port}"
    with pytest.raises(OrbitError, match="cannot be reached at"):
        await tell(node, announcement("invented", url))
    assert members(node) == {"n1": node.url}
    assert url not in {endpoint.endpoint for endpoint in node.pool.stats.endpoints}


async def test_a_node_that_has_closed_its_port_already_may_take_leave(start: Start, free_port: int) -> None:
    node = await start("n1")
    last = announcement("n2", f"http://127.0.0.1:{free_port}")
    await tell(node, replace(last, node=replace(last.node, status=NodeStatus.STOPPED)))
    assert members(node) == {"n1": node.url}


async def test_nobody_takes_the_name_of_a_node_that_answers(start: Start) -> None:
    first = await start("n1")
    genuine = await start("n2", first)
    impostor = await start("n2", port=0)
    with pytest.raises(OrbitError, match="an id of its own"):
        await tell(first, impostor.announcement())
    assert members(first) == {"n1": first.url, "n2": genuine.url}


async def test_an_announcement_about_another_node_is_not_believed(start: Start) -> None:
    first = await start("n1")
    second = await start("n2", first)
    stopped = NodeInfo(second.node_id, second.url, second.port, status=NodeStatus.STOPPED)
    await tell(first, Announcement(stopped, "default", second.incarnation))
    assert first.directory.hosts_of("Tally") == (first.node_id, second.node_id)
    with pytest.raises(OrbitError, match="and not the"):
        await tell(first, announcement("n3", second.url))
    assert members(first) == {"n1": first.url, "n2": second.url}


@pytest.mark.parametrize(
    ("announced", "field"),
    [
        (announcement("n2", "http://127.0.0.1:1/" + "x" * 10_000), "node.url"),
        (announcement("n2", "http://127.0.0.1:1", types=tuple(map(str, range(2000)))), "addressable_types"),
        (announcement("n2", "http://127.0.0.1:1", types=("x" * 1000,)), "addressable_types"),
    ],
)
async def test_a_node_that_says_too_much_is_refused_before_it_is_kept(
    start: Start, announced: Announcement, field: str
) -> None:
    node = await start("n1")
    with pytest.raises(InvalidArgument, match=field):
        await tell(node, announced)
    assert members(node) == {"n1": node.url}


async def test_an_announcement_without_a_valid_address_is_refused(start: Start) -> None:
    node = await start("n1")
    with pytest.raises(OrbitError, match="not the address of a node"):
        await tell(node, announcement("n2", "unix:/tmp/somewhere"))


async def test_a_host_that_announces_without_end_keeps_no_other_from_joining(start: Start) -> None:
    node = await start("n1")
    with socket.socket() as silent:  # bound and not listening: nobody answers, and nobody refuses
        silent.bind(("127.0.0.1", 0))
        silent.listen(0)
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        flood = [
            asyncio.create_task(node.take_in(announcement(f"x{number}", url), host="10.0.0.1")) for number in range(100)
        ]
        await asyncio.sleep(0)
        assert sum(task.done() for task in flood) == 36, "what is too much is refused at once"
        second = await start("n2", node)
        assert second.node_id in node.directory.hosts_of("Tally")
        for task in flood:
            task.cancel()
        await asyncio.gather(*flood, return_exceptions=True)


# ---------------------------------------------------------------- restarts


async def test_a_node_that_restarts_with_its_clock_an_hour_behind_is_a_member_at_once(
    start: Start, free_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await start("n1")
    second = await start("n2", first, port=free_port)
    await second.stop()
    assert first.directory.hosts_of("Tally") == (first.node_id,)
    monkeypatch.setattr("time.time_ns", lambda: ((second.incarnation >> 10) - 3_600_000) * 1_000_000)
    again = await start("n2", first, port=free_port)
    assert again.incarnation < second.incarnation
    assert first.directory.hosts_of("Tally") == (first.node_id, again.node_id)


async def test_a_member_that_is_gone_for_good_is_not_dialled_any_more(start: Start) -> None:
    first = await start("n1", announce_interval=0.1, lease_duration=0.2)
    second = await start("n2", first)
    assert second.url in members(first).values()
    await second.stop()
    assert isinstance(first.directory, AnnouncedDirectory)
    first.directory.table.forget(second.node_id)
    await until(lambda: second.url not in {endpoint.endpoint for endpoint in first.pool.stats.endpoints})
    assert members(first) == {"n1": first.url}


# ---------------------------------------------------------------- joining


async def test_a_node_that_has_started_is_known_to_all_and_knows_them(start: Start) -> None:
    nodes = [await start("n1")]
    nodes.append(await start("n2", nodes[0]))
    nodes.append(await start("n3", nodes[0]))
    everyone = tuple(node.node_id for node in nodes)
    assert [node.directory.hosts_of("Tally") for node in nodes] == [everyone] * 3


async def test_nodes_that_start_at_the_same_time_know_each_other_when_they_have_started(start: Start) -> None:
    first = await start("n1")
    others = await asyncio.gather(start("n2", first), start("n3", first), start("n4", first))
    for node in (first, *others):
        assert len(node.directory.hosts_of("Tally")) == 4


def living_on_n2() -> AddressableReference:
    """Return an actor that lives on n2 while that node is there, else on n1."""
    keys = (AddressableReference.of("Tally", str(number)) for number in itertools.count())
    return next(key for key in keys if Placement().place(key, (NodeId("n1"), NodeId("n2"))) == NodeId("n2"))


async def test_no_actor_lives_twice_while_a_node_joins(start: Start) -> None:
    first = await start("n1")
    Tally.running = Tally.most = 0
    is_over = False
    moving = living_on_n2()

    async def call(node: OrbitNode) -> None:
        while not is_over:
            await node.actors.invoke(moving, "work", [])

    calls = [asyncio.create_task(call(first)) for _ in range(4)]
    second = await start("n2", first)
    calls += [asyncio.create_task(call(second)) for _ in range(4)]
    await until(second.actors.count, every=0)
    await settle(100)
    is_over = True
    await asyncio.gather(*calls)
    assert Tally.most == 1
    assert second.actors.count() == 1


async def test_no_actor_lives_twice_while_a_node_drains(start: Start) -> None:
    first = await start("n1")
    second = await start("n2", first)
    Tally.running = Tally.most = 0
    is_over = False
    moving = living_on_n2()

    async def call() -> None:
        while not is_over:
            await first.actors.invoke(moving, "work", [])

    calls = [asyncio.create_task(call()) for _ in range(4)]
    await until(second.actors.count, every=0)
    await second.drain(timeout=60.0)
    await settle(100)
    is_over = True
    await asyncio.gather(*calls)
    assert Tally.most == 1
    assert first.actors.count() == 1


async def test_a_node_announces_its_drain_only_when_its_actors_have_stopped(start: Start) -> None:
    has_begun = asyncio.Event()
    may_end = asyncio.Event()

    @actor("Slow")
    class Slow:
        async def work(self) -> None:
            has_begun.set()
            await may_end.wait()

    second = await start("n2", await start("n1"))
    second.register(Slow)
    call = asyncio.create_task(second.actor(Slow, "a").work())
    await has_begun.wait()
    drain = asyncio.create_task(second.drain(timeout=60.0))
    await until(lambda: second.info.status is NodeStatus.DRAINING, every=0)
    announced = second.announcement().node.status
    may_end.set()
    await asyncio.gather(call, drain)
    assert announced is NodeStatus.ACTIVE
    assert second.announcement().node.status is NodeStatus.DRAINING


async def test_the_list_of_members_is_made_anew_only_when_they_have_changed(start: Start) -> None:
    first = await start("n1")
    administration = Administration(first, first._wiring.kept)
    before = await administration.nodes()
    assert await administration.nodes() is before
    await start("n2", first)
    assert len(await administration.nodes()) == 2


async def test_a_seed_that_does_not_answer_holds_the_start_up_for_a_limited_time(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.node.cluster.announced._JOIN", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        seeds = {NodeId("n2"): f"http://127.0.0.1:{silent.getsockname()[1]}"}
        node = await start("n1", seed_nodes=seeds)
        assert node.readiness().is_ready


async def test_a_type_that_is_registered_later_is_known_to_the_others_at_once(start: Start) -> None:
    first = await start("n1", announce_interval=60.0, lease_duration=120.0)
    second = await start("n2", first, announce_interval=60.0, lease_duration=120.0)

    @second.register
    @actor("Late")
    class Late:
        async def work(self) -> None: ...

    await until(lambda: first.directory.hosts_of("Late"))
    assert list(first.directory.hosts_of("Late")) == [second.node_id]


async def test_a_program_can_wait_for_members(start: Start) -> None:
    first = await start("n1")
    waiting = asyncio.create_task(first.wait_for_members(2))
    await start("n2", first)
    await waiting
    with pytest.raises(TimeoutError, match="2 of 3 members"):
        await first.wait_for_members(3, timeout=0.01)


async def test_a_seed_of_another_cluster_is_no_member(start: Start) -> None:
    first = await start("n1", cluster_id="elsewhere")
    second = await start("n2", first)
    assert members(second) == {"n2": second.url}
    [problem] = second.readiness().problems
    assert "no member takes the node in" in problem
    assert "'elsewhere'" in problem
    with pytest.raises(ClusterError):
        await tell(first, second.announcement())
