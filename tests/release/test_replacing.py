"""A member of Raft is replaced in a cluster that is half release 0.8.0, which saves and reports no removals."""

import asyncio
import json
import sys
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest

from orbit_lite import NodeId
from releases import ROOT, environment
from tests.laws.members.cluster import Cluster
from tests.laws.members.test_members import check_laws, perform

pytestmark = pytest.mark.upgrade

#: A member that hardly ever campaigns. For each line of its input, it writes a command, and prints the result.
MEMBER = """
import asyncio, json, sys
from orbit_lite import NodeId, __version__
from orbit_lite.raft import RaftConfig

root, name, folder, addresses = sys.argv[1:]
sys.path.append(root)
from tests.laws.members import cluster

async def main():
    cluster.CONFIG = RaftConfig(election_timeout_min=0.4, election_timeout_max=3600)
    table = {NodeId(key): address for key, address in json.loads(addresses).items()}
    machine = cluster.Machine(NodeId(name), folder, table)
    await machine.start()
    print(__version__, flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(int(await machine.node.propose("tally", b"")), flush=True)
    await machine.stop()

asyncio.run(main())
"""


@asynccontextmanager
async def on_release(code, machine):
    """Run a machine on the release's code. Yield a function that writes a command through that member."""

    async def write():
        process.stdin.write(b"\n")
        assert int(await process.stdout.readline()) > 0

    await machine.stop()
    addresses = json.dumps({name.key: address for name, address in machine.table.items()})
    command = sys.executable, "-P", "-c", MEMBER, ROOT, machine.name.key, machine.folder, addresses
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, env=environment(code), stdin=pipe, stdout=pipe)
    try:
        assert (await process.stdout.readline()).startswith(b"0.8.0")
        yield write
    finally:
        process.stdin.close()
        await process.wait()


@pytest.mark.parametrize("catching_up", ["write", "snapshot"])
@pytest.mark.parametrize("replacement", ["old", "new"])
async def test_a_replacement_holds_while_a_new_member_leads(tmp_path, reserve_port, code_of, replacement, catching_up):
    code = code_of("706738cf")
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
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
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abcde")
        await perform(cluster, "stop e, replace b, snapshot")
        async with on_release(code_of("706738cf"), cluster.members[NodeId("e")]) as write:
            await write()
            await perform(cluster, "lead b, write, lead a")
            await write()
        await check_laws(cluster)  # the upgrade corrects what it remembers
