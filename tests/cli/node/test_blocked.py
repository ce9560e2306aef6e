"""Methods that block or crash the processes of `orbit-lite serve`."""

from __future__ import annotations

import asyncio
import re
import signal
from pathlib import Path

import pytest

from orbit_lite import InvocationFailed, OrbitClient
from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS
from tests import needs
from tests.helpers.processes import Cluster
from tests.helpers.programs import importing_from
from tests.helpers.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(150)]

WHERE = "jobs.py:" if READS_OTHER_THREADS else "an unknown line"

ACTORS = """
import asyncio, os, pdb, time
from dataclasses import dataclass
from pathlib import Path
from orbit_lite import ActorContext, actor, blocking

HERE = Path(__file__).parent

class Keyboard:
    def readline(self):
        time.sleep(4)
        return "continue"

@dataclass
class Count:
    value: int = 0

@actor("Job")
class Job:
    state: Count
    context: ActorContext

    def _note(self, method):
        with (HERE / method).open("a") as file:
            print(self.context.node_id.key, file=file)

    async def home(self):
        return [self.context.node_id.key, self.context.shard]

    @blocking
    def pass_on(self, key):
        self.state.value += 1
        return asyncio.run(self.context.actor(Job, key).home())

    async def value(self):
        return self.state.value

    async def plan(self, method):
        self.context.later(method, name=method, after=1)

    async def parked(self):
        return [call.problem for call in await self.context.recorded() if call.at is None]

    async def block(self):
        self._note("block")
        while not (HERE / "go").exists():
            time.sleep(0.05)
        self.state.value += 1

    async def debug(self):
        pdb.Pdb(stdin=Keyboard(), stdout=open(os.devnull, "w"), nosigint=True, readrc=False).set_trace()
        time.sleep(0.5)
        return 7

    async def crash(self, after=0.2):
        self._note("crash")
        await asyncio.sleep(after)
        if not (HERE / "go").exists():
            os._exit(7)
        self.state.value += 1

    async def wait(self):
        self._note("wait")
        while not (HERE / "go").exists():
            await asyncio.sleep(0.05)
        self.state.value += 1

    async def sleep_twice(self):
        # It never wakes to poll: a call whose code runs at the moment of a kill is blamed for that kill.
        self._note("sleep_twice")
        if len((HERE / "sleep_twice").read_text().split()) <= 2:
            await asyncio.sleep(1000)
        self.state.value += 1
"""


class Supervisor(Cluster):
    """Restarts the nodes that end while a test waits. exits: their exit statuses."""

    def __init__(self, orbit, folder: Path):
        super().__init__(folder, "--actors", "jobs", "--http-port", "off", **importing_from(folder))
        self.exits = []
        self._orbit = orbit
        (folder / "jobs.py").write_text(ACTORS, encoding="utf-8")

    async def ask(self, *command, node="n0"):
        return await asyncio.to_thread(self._orbit, *command, "-e", self.nodes[node].url, "--json")

    async def until(self, is_so):
        """Restart the nodes that end, until the function returns something."""
        while not (result := await found if asyncio.iscoroutine(found := is_so()) else found):
            for node in self.nodes.values():
                if not node.is_running:
                    self.exits.append(node.returncode)
                    await node.kill()  # closes its pipes
                    await node.start()
            await asyncio.sleep(0.05)
        return result

    async def result(self, call):
        task = asyncio.ensure_future(call)
        await self.until(task.done)
        return task.result()

    def runs(self, method):
        return (self.folder / method).read_text(encoding="utf-8").split() if (self.folder / method).exists() else []

    def go(self):
        (self.folder / "go").touch()


@pytest.fixture
async def cluster(orbit, tmp_path):
    async with Supervisor(orbit, tmp_path) as cluster:
        yield cluster


def call(client, key, method, *args):
    return client.actor("Job", key).invoke(method, *args, timeout=200)


@pytest.mark.pypy
async def test_a_blocking_call_stays_on_its_node_while_the_others_name_it_and_take_its_neighbours(cluster):
    async with OrbitClient(await cluster.form(3)) as client:
        homes = {key: (await call(client, key, "home"))[0] for key in range(12)}
        neighbour = next(key for key, home in homes.items() if key and home == homes[0])
        healthy = next(name for name in cluster.nodes if name != homes[0])
        blocked = asyncio.ensure_future(call(client, 0, "block"))
        await cluster.until(lambda: cluster.runs("block"))
        assert (await call(client, neighbour, "home"))[0] != homes[0]
        findings = (await cluster.ask("doctor", "--timeout", 3, node=healthy)).document["findings"]
        [finding] = [one for one in findings if "Job.block" in one["evidence"]]
        assert finding["verdict"] == "bad"
        assert f"blocks the event loop of {homes[0]}: {WHERE}" in finding["evidence"]
        assert cluster.runs("block") == [homes[0]]
        cluster.go()
        await blocked
        assert await call(client, 0, "value") == 1


@pytest.mark.pypy
async def test_a_node_that_stays_blocked_exits_and_the_call_gets_no_third_one(cluster):
    async with OrbitClient(await cluster.form(3, ORBIT_STALL_TIMEOUT="2s")) as client:
        with pytest.raises(InvocationFailed, match="not tried again"):
            await cluster.result(call(client, 0, "block"))
    assert (len(cluster.runs("block")), cluster.exits) == (2, [1, 1])


@needs.other_stacks
async def test_a_node_alone_survives_a_breakpoint_but_no_other_stall(cluster):
    async with OrbitClient(await cluster.form(1, ORBIT_STALL_TIMEOUT="2s")) as client:
        assert await cluster.result(call(client, 0, "debug")) == 7
        assert not cluster.exits
        await asyncio.gather(client.actor("Job", 0).invoke("block", timeout=2), return_exceptions=True)
    await asyncio.wait_for(cluster.nodes["n0"].wait(), 60)
    assert cluster.nodes["n0"].returncode == 1


async def test_the_actor_of_a_node_that_may_not_exit_moves_when_the_report_ends(cluster):
    async with OrbitClient(await cluster.form(3, ORBIT_STALL_TIMEOUT="4s", ORBIT_EXIT_ON_STALL="false")) as client:
        home, _ = await call(client, 0, "home")
        blocked = asyncio.ensure_future(client.actor("Job", 0).invoke("block", timeout=1))
        await cluster.until(lambda: cluster.runs("block"))
        await asyncio.gather(blocked, return_exceptions=True)
        assert (await call(client, 0, "home"))[0] != home
        assert cluster.nodes[home].is_running


@pytest.mark.parametrize("is_transaction", [False, True])
async def test_a_call_crashes_two_nodes_at_most(cluster, is_transaction):
    async with OrbitClient(await cluster.form(3)) as client:
        # A transaction that starts slowly and finds its actor newly activated counts as having lost a node already.
        await call(client, 0, "home")
        if is_transaction:
            work = client.transact(call, client, 0, "crash", 0.6, timeout=200)
        else:
            work = call(client, 0, "crash")
        with pytest.raises(InvocationFailed, match="not tried again"):
            await cluster.result(work)
    assert len(cluster.runs("crash")) == 2


async def test_a_transaction_that_crashes_in_its_first_half_second_ends_three_nodes_at_most(cluster):
    # A retry that begins so early is not watched. It runs only if it is delayed until the actor has a node again.
    async with OrbitClient(await cluster.form(3)) as client:
        await call(client, 0, "home")
        with pytest.raises(InvocationFailed, match="not tried again"):
            await cluster.result(client.transact(call, client, 0, "crash", timeout=200))
    assert len(cluster.runs("crash")) in (2, 3)


async def test_a_scheduled_call_that_crashes_is_parked_and_the_one_beside_it_goes_on(cluster):
    async with OrbitClient(await cluster.form(1)) as client:
        await call(client, "innocent", "plan", "wait")
        await call(client, "guilty", "plan", "crash")
    await cluster.until(lambda: len(cluster.exits) == 3)
    async with OrbitClient(cluster.nodes["n0"].url) as client:
        [problem] = await cluster.until(lambda: call(client, "guilty", "parked"))
        assert "has blocked or ended node (default:n0)" in problem
        assert len(cluster.runs("crash")) == 3
        cluster.go()
        await cluster.until(lambda: call(client, "innocent", "value"))
        assert (await cluster.ask("actors", "retry", "Job", "guilty", "crash")).status == 0
        await cluster.until(lambda: call(client, "guilty", "value"))


async def test_a_call_that_merely_meets_two_kills_goes_on(cluster):
    async with OrbitClient(await cluster.form(3)) as client:
        sleeping = asyncio.ensure_future(call(client, 0, "sleep_twice"))
        for count in (1, 2):
            await cluster.until(lambda count=count: sleeping.done() or len(cluster.runs("sleep_twice")) == count)
            assert not sleeping.done(), sleeping.exception()
            home = cluster.runs("sleep_twice")[-1]
            await cluster.ask("raft", "status", node=home)  # so the method has begun to sleep
            await cluster.nodes[home].kill()
        await cluster.result(sleeping)
        assert await call(client, 0, "value") == 1
        assert len(cluster.runs("sleep_twice")) == 3


async def test_a_blocked_shard_is_named_while_it_is_blocked_and_a_pause_is_no_stall(cluster):
    urls = await cluster.form(1, "--shards", 2, ORBIT_STALL_TIMEOUT="1s", ORBIT_EXIT_ON_STALL="false")
    async with OrbitClient(urls) as client:
        shards = {(await call(client, key, "home"))[1]: key for key in range(16)}
        assert await call(client, shards[1], "pass_on", shards[0]) == ["n0", 0]
        process = cluster.nodes["n0"]
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(1.5)
        process.send_signal(signal.SIGCONT)
        blocked = [asyncio.ensure_future(call(client, shards[1], "block"))]
        line = (await until(lambda: re.search(".*blocks the event loop.*\n", process.log())))[0]
        assert f"Job.block (Job:{shards[1]}) blocks the event loop of n0/shard-1: {WHERE}" in line
        blocked.append(asyncio.ensure_future(call(client, shards[0], "block")))
        await cluster.until(lambda: len(cluster.runs("block")) == 2)
        await asyncio.sleep(2)
        cluster.go()
        await asyncio.gather(*blocked)
        assert process.is_running
