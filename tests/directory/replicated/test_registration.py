"""A registration in schedules that are too rare for the simulator: the test plays the log and the witnesses."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from math import inf

import pytest

from orbit_lite.directory.replicated.commands import Refused, Tick, decode_reply, encode_command
from orbit_lite.directory.replicated.leases import Answer, expiry, suspicion
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.directory.replicated.registration import Registration
from orbit_lite.errors import ClusterError
from orbit_lite.model import NodeId, NodeInfo, NodeStatus
from orbit_lite.testing.clock import virtual_time
from tests.helpers.waiting import now

A, B, C = VOTERS = tuple(NodeId(name) for name in "abc")
INFO = NodeInfo(A, "http://a:1", 1)
FAILOVER, LEASE, GRACE = 2.0, 15.0, 0.2


class Node:
    """delay: seconds from an entry to its reply."""

    def __init__(self):
        self.machine = DirectoryMachine()
        self.registration = Registration(
            self.ask,
            self.machine,
            INFO,
            incarnation=1,
            lease_duration=LEASE,
            request_timeout=5.0,
            grace=GRACE,
            read=self.read,
        )
        self.is_behind = False
        self.registration.want(FAILOVER)
        self.delay = 0.0
        self.loses_replies = False
        self.proposed_at = -inf

    def apply(self, command):
        return decode_reply(self.machine.apply(self.machine.index + 1, encode_command(command)))

    async def ask(self, command, timeout=None):
        reply, self.proposed_at = self.apply(command), now()
        await asyncio.sleep(self.delay)
        if self.loses_replies:
            raise ClusterError("the reply is lost")
        return reply

    async def read(self, timeout):
        if self.is_behind:
            raise ClusterError("the entry was not applied in time")

    def get_support(self, support=None):
        for witness in (B, C):
            answer = Answer(0.0, frozenset(VOTERS))
            self.registration.take_support(support or self.registration.support, witness, now(), answer)

    async def register(self):
        self.get_support()
        await self.registration.set(INFO)

    async def register_in_vain(self):
        self.loses_replies = True
        with pytest.raises(ClusterError):
            await self.register()
        self.loses_replies = False

    @property
    def entry(self):
        return self.machine.nodes[A].register


def pause(monkeypatch, seconds):
    """Let time pass in which no timer runs."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock() + seconds)


@virtual_time
async def test_a_registration_gives_no_lease_after_a_gap_in_support():
    node = Node()
    node.delay = FAILOVER + 1.0
    registering = asyncio.create_task(node.register())
    await asyncio.sleep(FAILOVER + 0.5)  # the leader may have got its testimony
    node.get_support()
    await registering
    assert not node.registration.has_lease
    node.delay = 0.0
    await node.register()
    assert node.registration.has_lease


@virtual_time
async def test_a_life_whose_support_has_had_a_gap_is_over(monkeypatch):
    node = Node()
    await node.register()
    registration, before = node.registration, node.registration.support
    pause(monkeypatch, FAILOVER)
    node.get_support()
    assert (registration.has_lease, registration.incarnation) == (False, 2)
    since = registration.support.since
    pause(monkeypatch, 0.1)
    node.get_support(before)
    assert registration.support.since == since
    node.get_support()
    assert not registration.has_lease


@virtual_time
async def test_a_registration_of_the_life_before_gives_no_lease():
    node = Node()
    node.registration.want(inf)
    await node.register()
    await asyncio.sleep(LEASE * 0.8)
    node.delay = LEASE * 0.2
    await node.register()
    assert (node.registration.has_lease, node.registration.incarnation) == (False, 2)


@pytest.mark.parametrize("length", [FAILOVER, inf])
@virtual_time
async def test_a_late_expiry_does_not_fit_the_registration_that_gives_a_lease(length):
    node = Node()
    node.registration.want(length)
    await node.register_in_vain()
    late = expiry(suspicion(node.entry))
    while A in node.machine.nodes:
        node.apply(Tick(1, 2_000))
    await node.register()
    assert node.registration.has_lease
    assert isinstance(node.apply(late), Refused)


@virtual_time
async def test_a_life_that_expires_before_it_has_a_lease_is_replaced():
    node = Node()
    await node.register_in_vain()
    node.apply(expiry(suspicion(node.entry)))
    await node.register()
    assert (node.registration.has_lease, node.entry.incarnation) == (True, 2)


@virtual_time
async def test_a_node_counts_with_a_shorter_lease_in_the_log_before_it_is_committed():
    node = Node()
    await node.register()
    node.registration.want(inf)
    await node.register_in_vain()
    end = now() + node.entry.lease_ms / 1000
    while now() < end:
        node.get_support()
        await asyncio.sleep(0.5)
    assert not node.registration.has_lease


@pytest.mark.parametrize("status", [NodeStatus.ACTIVE, NodeStatus.STOPPED])
@pytest.mark.parametrize("promised", [0.0, 3.0])
@pytest.mark.parametrize("has_timer_run", [False, True])
@virtual_time
async def test_a_node_frees_its_actors_only_when_the_work_of_a_lost_lease_has_ended(
    monkeypatch, status, promised, has_timer_run
):
    node = Node()
    await node.register()
    registration = node.registration
    registration.want(inf)
    registration.promised = end = registration.lease.ends + promised
    if has_timer_run:
        await asyncio.sleep(registration.lease.ends - now() + 0.01)
    else:
        pause(monkeypatch, registration.lease.ends - now() + 0.01)
    await registration.set(replace(INFO, status=status))
    assert node.entry.incarnation == 2
    assert node.proposed_at >= end + GRACE - 1e-6


@virtual_time
async def test_a_node_that_is_behind_does_not_register():
    node = Node()
    node.is_behind = True
    with pytest.raises(ClusterError):
        await node.register()
    assert not node.machine.nodes


@virtual_time
async def test_a_life_that_falls_behind_before_it_learns_of_its_registration_ends():
    """Its heartbeats would keep it registered, and it would get actors that it cannot run."""
    node = Node()
    await node.register_in_vain()
    node.is_behind = True
    with pytest.raises(ClusterError):
        await node.register()
    assert node.registration.incarnation > node.entry.incarnation
