"""Three nodes of `orbit-lite serve` lose their first leader, so that two followers meet in an election."""

import asyncio
import shutil
import sys
import time
from contextlib import AsyncExitStack, suppress

import pytest

from benchmarks.processes import environment
from benchmarks.served import PATIENCE, serving
from orbit_lite import NodeId, OrbitClient
from orbit_lite.model import Identity
from orbit_lite.model.identity import Role
from orbit_lite.security.authority import Authority, draw_serial
from tests import needs

pytestmark = [pytest.mark.slow, needs.linux, pytest.mark.timeout(300), pytest.mark.parametrize("tls", [False, True])]

#: Seconds for which the cluster is healthy. Two are enough on a machine that is not busy.
HEALTHY = 4


async def count(client, key="x"):
    _, calls = await client.actor("Counter", key).invoke("count")
    return calls


async def test_a_follower_that_has_moved_makes_a_majority(reserve_port, tls):
    async with serving(tls=tls) as cluster:
        leader = await cluster.leader()
        moved = (leader + 2) % 3
        async with await cluster.client() as client:
            assert await count(client) == 1
        await asyncio.sleep(HEALTHY)
        await cluster.kill(moved)
        await cluster.kill(leader)
        cluster.advertised[moved] = reserve_port()
        await cluster.start(moved)
        async with await cluster.client() as client:
            assert await count(client) == 2


async def test_many_calls_wait_for_the_next_leader(tls):
    async with serving(tls=tls) as cluster, await cluster.client() as client:
        await cluster.kill(await cluster.leader())
        assert await asyncio.gather(*(count(client, str(key)) for key in range(1000))) == [1] * 1000


class Founders(AsyncExitStack):
    """Nodes that found their cluster from a fixed list, so that an empty folder has the cluster's first entry."""

    def __init__(self, folder, ports, tls):
        super().__init__()
        self.folder = folder
        self.ports = ports
        self.tls = tls
        self.urls = {name: f"{'https' if tls else 'http'}://127.0.0.1:{port}" for name, port in ports.items()}
        self.processes = {}
        if tls:
            now = int(time.time())
            authority = Authority.found(now)
            for name in ports:
                identity = Identity.of_node("default", NodeId(name), Role.VOTER)
                authority.issue(identity, serial=draw_serial(), now=now, life=3600).write(folder / f"{name}.pem")

    async def start(self, names):
        seeds = ",".join(f"{name}@{url}" for name, url in self.urls.items())
        for name in names:
            flags = f"--node-id {name} --data-dir {name} --grpc-port {self.ports[name]} --seed-nodes {seeds}"
            flags += " --bind 127.0.0.1 --no-config --http-port off --actors benchmarks.cluster.failover_side"
            variables = environment() | {"HOME": str(self.folder), "ORBIT_RAFT_ENABLED": "true"}
            if self.tls:
                variables["ORBIT_SECURITY_CERTIFICATE"] = f"{name}.pem"
            else:
                flags += " --insecure"
            command = sys.executable, "-m", "orbit_lite", "serve", *flags.split()
            with (self.folder / f"{name}.log").open("w") as log:
                self.processes[name] = await asyncio.create_subprocess_exec(
                    *command, stdout=log, stderr=log, cwd=self.folder, env=variables
                )
            self.push_async_callback(self.kill, name)

    async def kill(self, names):
        for name in names:
            with suppress(ProcessLookupError):
                self.processes[name].kill()
            await self.processes[name].wait()

    async def logs(self, name, words):
        """Wait until a node has logged these words, and return the last line that has them."""
        deadline = time.monotonic() + PATIENCE
        while words not in (text := (self.folder / f"{name}.log").read_text()):
            assert time.monotonic() < deadline, text
            await asyncio.sleep(0.1)
        return [line for line in text.splitlines() if words in line][-1]

    async def count(self, name):
        await self.logs(name, "serves at")
        async with OrbitClient(self.urls[name], cluster_file=self.folder / "a.pem" if self.tls else None) as client:
            return await count(client)


async def test_a_wiped_founder_elects_no_follower_that_lacks_a_write(tmp_path, reserve_port, tls):
    async with Founders(tmp_path, {name: reserve_port() for name in "abc"}, tls) as founders:
        await founders.start("abc")
        assert await founders.count("c") == 1
        await asyncio.sleep(HEALTHY)
        line = await founders.logs("a", "leads in term")
        [leader] = [name for name in "abc" if f"{name}) leads" in line]
        behind, wiped = sorted({*"abc"} - {leader})
        await founders.kill(behind)
        assert await founders.count(leader) == 2
        await founders.kill([wiped, leader])
        shutil.rmtree(tmp_path / wiped)

        await founders.start([wiped, behind])
        await founders.logs(behind, f"{wiped}) is known with another store")
        await founders.start(leader)
        assert await founders.count(behind) == 3
