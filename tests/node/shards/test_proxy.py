"""A shard's view of the directory, over a real link."""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import pytest

from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.errors import ConnectionLost
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node.shards.link import Link
from orbit_lite.node.shards.proxy import Proxy
from orbit_lite.node.shards.remote import RemoteDirectory, RemoteRecords
from tests.helpers.systems import FixedHomes

pytestmark = pytest.mark.quick

NODE, ACTOR = NodeId("a"), AddressableReference.of("Account", "x")


class OneActor(FixedHomes):
    """A directory whose only actor lives on this node.

    `refresh` returns at once. So whoever awaits it has all earlier messages.
    """

    def __init__(self) -> None:
        super().__init__(NODE)
        self.lease_ends = math.inf
        self.asked, self.cancelled = asyncio.Event(), asyncio.Event()

    def home_of(self, reference: AddressableReference) -> NodeId:
        return NODE

    def permit(self) -> int:
        return self.epoch

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        self.epoch += 1

    async def resolve_node(self, node_id: NodeId) -> None:
        self.asked.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()


class Ends(NamedTuple):
    directory: OneActor
    proxy: Proxy
    link: Link
    remote: RemoteDirectory


@pytest.fixture
async def ends() -> AsyncIterator[Ends]:
    links = Link("shard 1"), Link("shard 0")
    for link, sock in zip(links, socket.socketpair(), strict=True):
        await link.open(sock)
    directory: Any = OneActor()
    machine = RecordsMachine()
    records = Journal(LoneLog(machine, lambda: None), machine, name="test", clock=int)
    proxy, remote = Proxy(NODE, 1, directory, records, silence=1_000.0), RemoteDirectory(NODE, links[1])
    RemoteRecords(links[1], reports_commits=True)
    proxy.attach(links[0])
    await remote.resolve_addressable(ACTOR)
    yield Ends(directory, proxy, links[0], remote)
    await asyncio.gather(*(link.close() for link in links))
    machine.close()


async def test_the_shards_lease_ends_with_the_nodes_and_when_shard_0_is_silent(ends: Ends) -> None:
    assert ends.remote.epoch_of(ACTOR) == 1
    assert ends.remote.lease_ends <= time.monotonic() + 1_000.0
    ends.directory.lease_ends = asyncio.get_running_loop().time()
    await ends.remote.refresh()
    assert (ends.remote.permit(), ends.remote.epoch_of(ACTOR)) == (None, None)


@pytest.mark.parametrize("check", [Proxy.tick, Proxy.check_all])
async def test_an_epoch_that_has_ended_is_revoked(ends: Ends, check: Any) -> None:
    permit = ends.remote.permit()
    ends.directory.epoch = 2
    check(ends.proxy)
    await ends.remote.refresh()
    assert ends.remote.epoch_of(ACTOR) is None
    assert ends.remote.permit() != permit


async def test_a_released_actor_comes_back_under_a_new_epoch(ends: Ends) -> None:
    await ends.remote.release(ACTOR, 1)
    await ends.remote.resolve_addressable(ACTOR)
    assert ends.remote.epoch_of(ACTOR) == 2


async def test_the_homes_of_a_dead_shard_are_released(ends: Ends) -> None:
    ends.proxy.detach()
    await ends.proxy.release_lost()
    assert ends.directory.epoch == 2


async def test_a_grant_without_an_epoch_is_dropped_when_it_stays_unused(ends: Ends) -> None:
    ends.remote.grant(ACTOR, 0)
    for active, epoch in (([], 0), ([ACTOR], 0), ([], 0), ([], None)):
        ends.remote.trim(active)
        assert ends.remote.epoch_of(ACTOR) == epoch


async def test_a_cancelled_question_ends_in_shard_0_too(ends: Ends) -> None:
    question = asyncio.create_task(ends.remote.resolve_node(NodeId("b")))
    await ends.directory.asked.wait()
    question.cancel()
    await ends.directory.cancelled.wait()
    assert question.cancelled()
    assert await ends.remote.resolve_addressable(ACTOR) == NODE


async def test_questions_fail_when_the_link_is_lost(ends: Ends) -> None:
    question = asyncio.create_task(ends.remote.resolve_node(NodeId("b")))
    await ends.directory.asked.wait()
    await ends.link.close()
    for asked in (question, ends.remote.refresh()):
        with pytest.raises(ConnectionLost, match="shard 0 has ended"):
            await asked
