"""Law 16: while a majority stays, a planned stop costs no election timeout, and each write that has begun gets its
result. No acknowledged write is lost or applied twice. Each stop ends within its grace.
"""

import asyncio
import sys

import pytest

from orbit_lite import NodeId
from orbit_lite.rpc import DrainResult
from tests import needs
from tests.helpers.name_server import HOSTS, MOVED, Names
from tests.helpers.waiting import until
from tests.laws.members.deployment import NO_ELECTIONS, PATIENCE, Member, deployed, running

pytestmark = pytest.mark.usefixtures("idle_time")

HOW = ["stop", pytest.param("drain", marks=pytest.mark.slow), "drain with an endless stream"]
#: For each wave, the members that go together, by their places in `by_role`. A wave returns before the next one goes.
WHO = {
    "the leader": ("abc", [[0]]),
    "a follower": ("abc", [[1]]),
    "a follower, and then the leader": ("abcde", [[1, 0]]),
    "each in turn": ("abc", [[1], [0], [0]]),
}


class Leaving:
    """A member that goes. With a drain, one of its calls proposes only after its port has closed."""

    def __init__(self, cluster, member, how):
        self.cluster, self.member, self.how = cluster, member, how
        self.call = self.watch = None

    async def prepare(self):
        if self.how != "stop":
            self.call = await self.cluster.begin_call(self.member)
        if "stream" in self.how:
            self.watch = await self.cluster.begin_watch(self.member)

    async def begin(self):
        if self.how == "stop":
            await self.member.stop()
        else:
            self.drain = await self.cluster.begin_drain(self.member, 2 * PATIENCE)

    async def end(self):
        if self.how == "stop":
            return
        self.member.may_propose.set()
        await self.call
        if self.watch is not None:
            await self.cluster.write(self.member)
            self.watch.cancel()
        assert await self.drain == DrainResult(finished=1 if self.watch is None else 2, cancelled=0)
        await self.member.stop()


@pytest.mark.slow
@pytest.mark.parametrize("how", HOW)
@pytest.mark.parametrize("who", WHO)
async def test_writes_go_on_while_members_leave(reserve_port, who, how):
    names, waves = WHO[who]
    async with deployed(reserve_port, names) as cluster:
        for wave in waves:
            members = cluster.by_role()
            leaving = [Leaving(cluster, members[place], how) for place in wave]
            staying = [member for place, member in enumerate(members) if place not in wave]
            for departure in leaving:
                await departure.prepare()
            under_way = [cluster.spawn(cluster.write(staying[0])) for _ in range(5)]
            for departure in leaving:
                await departure.begin()
                await asyncio.gather(*map(cluster.write, staying))
            await asyncio.gather(*under_way)
            assert any(member.node.is_leader() for member in staying)
            for departure in leaving:
                await departure.end()
            await asyncio.gather(*map(cluster.write, staying))
            for departure in leaving:
                await departure.member.start()
            await cluster.check_journals()


@pytest.mark.parametrize("how", HOW[1:])
@pytest.mark.parametrize("first", ["the leader", "a follower"])
async def test_members_that_all_drain_finish_their_writes_while_a_majority_is_up(reserve_port, how, first):
    async with deployed(reserve_port) as cluster:
        leaving = [Leaving(cluster, member, how) for member in cluster.members]
        for departure in leaving:
            await departure.prepare()
        for departure in reversed(leaving):
            await departure.begin()
        assert leaving[0].member.node.is_leader()

        await leaving.pop(0 if first == "the leader" else 1).end()

        for departure in leaving:
            departure.member.may_propose.set()
        await asyncio.gather(*(departure.call for departure in leaving))
        await cluster.check_journals()


@pytest.mark.parametrize("how", HOW)
async def test_members_that_all_go_at_once_end_within_their_grace(reserve_port, how):
    async def leave(member):
        if how != "stop":
            member.may_propose.set()
            await member.server.drain(1)
        await member.stop()

    async with deployed(reserve_port) as cluster:
        for member in cluster.members:
            await Leaving(cluster, member, how).prepare()

        async with asyncio.timeout(1.5):  # on a clock that counts no work
            await asyncio.gather(*map(leave, cluster.members))


@pytest.mark.slow
async def test_members_that_return_take_writes_while_the_leader_still_drains(reserve_port):
    async with deployed(reserve_port) as cluster:
        leader, *followers = cluster.members
        call = await cluster.begin_call(leader)
        for member in followers:
            await member.stop()
        await cluster.begin_drain(leader)

        for member in followers:
            await member.start()
        await asyncio.gather(*map(cluster.write, followers))

        await until(lambda: not leader.node.is_leader())
        assert not call.done()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")
@needs.asyncio_loop
async def test_a_deploy_works_after_names_have_pointed_to_each_others_old_addresses(reserve_port, monkeypatch):
    async def correct_names_late():
        await until(lambda: len(names.asked) > 20)
        names.update(MOVED)
        await asyncio.sleep(1.5)

    names, port = Names(monkeypatch), reserve_port()
    addresses = {NodeId(host): f"{host}:{port}" for host in HOSTS}
    members = [Member(name, addresses, NO_ELECTIONS, None) for name in addresses]
    for member in members:
        member.address = f"{MOVED[member.name.key]}:{port}"
    async with running(members, correct_names_late) as cluster:
        leader, follower, other = members
        leaving = Leaving(cluster, follower, "drain")
        await leaving.prepare()
        await leaving.begin()

        await leader.stop()

        await cluster.write(other)
        await leaving.end()
