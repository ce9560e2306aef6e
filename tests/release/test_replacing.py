"""The laws of Raft's members in a cluster of two releases.

Release 0.8.0 saves and reports no removals. Up to 0.9.0, a follower does not ask for the stores of other followers.
"""

import asyncio
import json
import sys
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest

from orbit_lite import NodeId
from orbit_lite.raft import PreVoteRequest, WipedNode
from orbit_lite.raft._members.session_limit import saved_limit
from orbit_lite.storage import SqliteLogStore
from releases import ROOT, environment
from tests.laws.members.cluster import PATIENCE, Cluster, known_stores
from tests.laws.members.test_members import check_laws, perform

pytestmark = pytest.mark.upgrade

#: A member. For each line of its input, it writes a command, and prints the result.
MEMBER = """
import asyncio, json, sys
from orbit_lite import NodeId, __file__ as package
from orbit_lite.raft import RaftConfig

root, name, folder, addresses, join, longest_timeout = sys.argv[1:]
sys.path.append(root)
from tests.laws.members import cluster

async def main():
    cluster.CONFIG = RaftConfig(election_timeout_min=0.4, election_timeout_max=float(longest_timeout))
    table = {NodeId(key): address for key, address in json.loads(addresses).items()}
    machine = cluster.Machine(NodeId(name), folder, table, join=join == "True")
    await machine.start()
    print(package, flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(int(await machine.node.propose("tally", b"")), flush=True)
    await machine.stop()

asyncio.run(main())
"""

#: A whole cluster, in which e knows b, misses its replacement, and catches up by a snapshot.
MISSED_REPLACEMENT = """
import asyncio, shutil, sys

root, folder, *ports = sys.argv[1:]
sys.path.append(root)
from tests.laws.members.cluster import Cluster, RaftConsensus

stop = RaftConsensus.stop  # the release's never hands over, and has no argument for that
RaftConsensus.stop = lambda node, hand_over=False: stop(node)

async def main():
    cluster = Cluster(folder, iter(ports).__next__)
    a, b, _, _, e = cluster.founders("abcde")
    for machine in cluster.machines:
        await machine.start()
    await cluster.lead(e.name)
    await cluster.lead(a.name)
    await e.stop()
    await b.stop()
    await cluster.remove_node(b.name)
    await cluster.write()
    cluster.removed.clear()  # the replacement runs on the same machine
    shutil.rmtree(b.folder)
    b.join = True
    await b.start()
    await cluster.add_node(b)
    await cluster.snapshot()
    await e.start()
    await cluster.write()
    await cluster.aclose()

asyncio.run(main())
"""


@asynccontextmanager
async def on_release(code, machine, leads=False):
    """Run a machine on the release's code. Yield a function that writes a command through that member.

    The member hardly ever campaigns, unless it `leads`.
    """

    async def write():
        process.stdin.write(b"\n")
        assert int(await process.stdout.readline()) > 0

    await machine.stop()
    addresses = json.dumps({name.key: address for name, address in machine.table.items()})
    command = sys.executable, "-P", "-c", MEMBER, ROOT, machine.name.key, machine.folder, addresses
    command += str(machine.join), "0.8" if leads else "3600"
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, env=environment(code), stdin=pipe, stdout=pipe)
    try:
        assert (await process.stdout.readline()).startswith(bytes(code))
        yield write
    finally:
        process.stdin.close()
        await process.wait()


@pytest.mark.parametrize("release", ["706738cf", "578f5569"])
@pytest.mark.parametrize("catching_up", ["write", "snapshot"])
@pytest.mark.parametrize("replacement", ["old", "new"])
async def test_a_replacement_holds_while_a_new_member_leads(
    tmp_path, reserve_port, code_of, *, replacement, catching_up, release
):
    code = code_of(release)
    async with aclosing(Cluster(tmp_path, reserve_port, window=PATIENCE)) as cluster:
        await cluster.found("abcde")
        _, lost, c, d, away = cluster.members.values()
        async with AsyncExitStack() as old:
            writers = [await old.enter_async_context(on_release(code, machine)) for machine in (c, d)]
            await perform(cluster, "lead a")
            await away.stop()
            await lost.stop()
            await cluster.remove_node(lost.name)
            machine = cluster.new_machine(lost.name, cluster.new_address())
            if replacement == "old":
                writers.append(await old.enter_async_context(on_release(code, machine)))
            else:
                await machine.start()
            await cluster.add_node(machine)
            await perform(cluster, f"{catching_up}, restart e")
            for leader in cluster.healthy():
                await cluster.lead(leader.name)
                for write in writers:
                    await write()
        await check_laws(cluster)  # it upgrades the old members
        async with on_release(code, away) as write:  # a store with removals goes back
            await write()


async def test_an_old_member_that_has_missed_a_replacement_stops_nobody(tmp_path, reserve_port, code_of):
    async with aclosing(Cluster(tmp_path, reserve_port, window=PATIENCE)) as cluster:
        await cluster.found("abcde")
        await perform(cluster, "stop e, replace b, snapshot")
        async with on_release(code_of("706738cf"), cluster.members[NodeId("e")]) as write:
            await write()
            await perform(cluster, "lead b, write, lead a")
            await write()
        await check_laws(cluster)  # the upgrade corrects what it remembers


async def test_replacing_again_mends_a_replacement_that_only_old_members_have_seen(tmp_path, reserve_port, code_of):
    async with aclosing(Cluster(tmp_path, reserve_port, window=PATIENCE)) as cluster:
        _, b, _, _, e = cluster.founders("abcde")
        ports = [machine.address.rpartition(":")[2] for machine in cluster.machines]
        command = sys.executable, "-P", "-c", MISSED_REPLACEMENT, ROOT, tmp_path, *ports
        process = await asyncio.create_subprocess_exec(*command, env=environment(code_of("706738cf")))
        assert await process.wait() == 0
        await perform(cluster, "restart a, restart c, restart d, lead a, restart b, restart e, write")
        with pytest.raises(WipedNode):  # the upgrade has not helped
            await b.transport.send_pre_vote(e.name, PreVoteRequest(1, b.name, 0, 0))
        await perform(cluster, "replace b")
        await check_laws(cluster)


async def test_a_store_keeps_its_max_sessions_through_a_roll_back_and_forth(tmp_path, reserve_port, code_of, caplog):
    async with aclosing(Cluster(tmp_path, reserve_port, window=PATIENCE)) as cluster:
        await cluster.found("abc")
        machines = list(cluster.members.values())
        async with AsyncExitStack() as cleanup:
            old = {machine: await cleanup.enter_async_context(AsyncExitStack()) for machine in machines}
            for machine, stack in old.items():
                write = await stack.enter_async_context(on_release(code_of("872f43c7"), machine, leads=True))
                await write()
            for machine, stack in old.items():
                await stack.aclose()
                with SqliteLogStore.open(machine.folder) as store:
                    assert saved_limit(store) == 10_000
                await machine.start()
                await machine.node.propose("tally", b"", timeout=PATIENCE)
        await check_laws(cluster)
    assert "max_sessions" not in caplog.text


@pytest.mark.parametrize("release", ["706738cf", "578f5569"])
async def test_upgraded_followers_learn_all_stores_while_the_old_release_leads(
    tmp_path, reserve_port, code_of, release
):
    async with aclosing(Cluster(tmp_path, reserve_port, window=PATIENCE)) as cluster, AsyncExitStack() as cleanup:
        leader, *followers = cluster.founders("abc")
        old = {machine: await cleanup.enter_async_context(AsyncExitStack()) for machine in (*followers, leader)}
        for machine, stack in old.items():
            write = await stack.enter_async_context(on_release(code_of(release), machine, leads=machine is leader))
        await write()
        for machine in followers:
            await old[machine].aclose()
            await machine.start()
            await write()
            async with asyncio.timeout(PATIENCE):
                while len(known_stores(machine.store)) < 2:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        await old[leader].aclose()
        await check_laws(cluster)
