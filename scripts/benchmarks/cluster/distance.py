"""Raft on thin links: one large command, and a member that catches up, in orbit-lite and in etcd with pre-vote.

Each of three members listens behind a relay. etcd's followers dial their leader for entries, while ours are dialled.
So only one follower takes data at a time: then one relay carries all of it, whichever side has dialled.

The links set the pace, so orbit-lite's members run in the process of the benchmark. Catching up is timed from its
first 20 KB.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from benchmarks.cluster.raft import ETCD, MEMBERS
from benchmarks.cluster.raft_side import PUT, PutMachine, PutRequest, PutResponse, PutService
from benchmarks.contender import HOST
from benchmarks.processes import SideFailed
from benchmarks.run import OURS, Run, Step
from orbit_lite import GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, start_raft_server
from orbit_lite.rpc import Channel
from orbit_lite.storage import SqliteLogStore
from orbit_lite.testing.errors import ClusterFailed
from orbit_lite.testing.etcd import LocalEtcd
from raft_processes.service import MACHINE
from relay import Relay

SCENARIO = "distance"
LARGE = "one command of 1 MB at 2 Mbit/s"
CATCH_UP = "catching up on 2 MB at 1 Mbit/s"
CASES = (LARGE, CATCH_UP)
METRICS = {"s": "seconds", "elections": "elections"}
ROUND_TRIP = 0.08
MBIT = 125_000  # bytes a second
#: Bytes of each command that a member misses.
MISSED = 20_000
#: Seconds for both cases, and between two looks at a member.
PATIENCE = 180.0
GLANCE = 0.05


class EtcdMembers(LocalEtcd):
    def __init__(self, folder: Path, relays: Sequence[Relay], program: Path) -> None:
        super().__init__(folder, MEMBERS, program=str(program), options=["--pre-vote"], election_timeout=1.0)
        self._relays = relays
        for member, relay in enumerate(relays):
            relay.target = self._port("peer", member)

    def _advertised_port(self, member: int) -> int:
        return self._relays[member].port

    async def count_keys(self, member: int) -> float:
        lines = (await asyncio.to_thread(self._metrics, member)).splitlines()
        return sum(float(line.split()[1]) for line in lines if line.startswith(b"etcd_debugging_mvcc_keys_total "))


class OrbitMembers:
    """The same for orbit-lite."""

    def __init__(self, folder: Path, relays: Sequence[Relay]) -> None:
        self._folder = folder
        self._relays = relays
        self._nodes: dict[int, RaftConsensus] = {}
        self._machines: dict[int, PutMachine] = {}
        self._stacks: dict[int, AsyncExitStack] = {}

    @property
    def endpoints(self) -> list[str]:
        return [f"http://{HOST}:{relay.target}" for relay in self._relays]

    async def start(self, *members: int) -> None:
        addresses = {NodeId(f"n{member}"): relay.address for member, relay in enumerate(self._relays)}
        for member in members:
            node_id = NodeId(f"n{member}")
            stack = self._stacks[member] = AsyncExitStack()
            store = stack.enter_context(SqliteLogStore.open(self._folder / node_id.key))
            machine = self._machines[member] = PutMachine()
            node = RaftConsensus(node_id, list(addresses), store=store, machines={MACHINE: machine})
            self._nodes[member] = node
            transport = GrpcRaftTransport(node_id, addresses)
            stack.push_async_callback(transport.close)
            await node.start(transport)
            stack.push_async_callback(node.stop, hand_over=False)
            server = await start_raft_server(node, f"{HOST}:0", services=[PutService(node)])
            stack.push_async_callback(server.close)
            self._relays[member].target = int(server.address.rpartition(":")[2])

    async def kill(self, member: int) -> None:
        await self._stacks.pop(member).aclose()

    async def leader(self) -> int:
        while True:
            for member in self._stacks:
                if self._nodes[member].is_leader():
                    return member
            await asyncio.sleep(GLANCE)

    async def count_keys(self, member: int) -> float:
        return len(self._machines[member].values)

    async def close(self) -> None:
        for member in list(self._stacks):
            await self.kill(member)


class Trial:
    """Measures one cluster. channel: to its leader, past the relays. follower: the member that is stopped."""

    def __init__(
        self, members: EtcdMembers | OrbitMembers, relays: Sequence[Relay], channel: Channel, follower: int
    ) -> None:
        self._members = members
        self._relays = relays
        self._channel = channel
        self._follower = follower
        self._keys = 0

    async def catch_up(self, payload: int) -> dict[str, float]:
        term = await self._put(1)
        await self._members.kill(self._follower)
        self._set_rate(None)
        await asyncio.gather(*(self._put(MISSED) for _ in range(payload // MISSED)))
        self._set_rate(MBIT)
        before = self._carried()
        starting = asyncio.create_task(self._members.start(self._follower))
        while self._carried() < before + MISSED:  # noqa: ASYNC110  # the start of a process does not count
            await asyncio.sleep(GLANCE / 5)
        began = time.perf_counter()
        await starting
        while await self._members.count_keys(self._follower) < self._keys:  # noqa: ASYNC110  # etcd has no event
            await asyncio.sleep(GLANCE)
        return await self._figures(payload, began, before, term)

    async def large_command(self, payload: int) -> dict[str, float]:
        await self._members.kill(self._follower)
        self._set_rate(2 * MBIT)
        term = await self._put(1)
        before = self._carried()
        began = time.perf_counter()
        await self._put(payload)
        return await self._figures(payload, began, before, term)

    async def _figures(self, payload: int, began: float, carried: int, term: int) -> dict[str, float]:
        seconds = time.perf_counter() - began
        elections = await self._put(1) - term  # it waits behind needless copies, so that their bytes count
        return {"s": seconds, "bytes": (self._carried() - carried) / payload, "elections": elections}

    async def _put(self, size: int) -> int:
        """Put random bytes under a new key, and return the term."""
        self._keys += 1
        request = PutRequest(key=b"%d" % self._keys, value=os.urandom(size))
        reply = await self._channel.unary_unary(PUT, request, PutResponse, timeout=PATIENCE)
        return reply.header.raft_term

    def _set_rate(self, rate: float | None) -> None:
        for relay in self._relays:
            relay.rate = rate

    def _carried(self) -> int:
        return sum(relay.to_server.carried + relay.to_client.carried for relay in self._relays)


def distance(run: Run) -> Iterator[Step]:
    setting = f"{MEMBERS} members, {ROUND_TRIP * 1000:.0f} ms apart"
    programs: dict[str, Path | None] = {OURS: None}
    if run.quick:
        setting += "; a tenth of the bytes"
    if run.etcd is None:
        setting += "; no program etcd on PATH, see --etcd: nothing to compare with"
    else:
        programs[ETCD] = run.etcd
        run.results.note(SCENARIO, ETCD, f"{setting}; with --pre-vote")
    run.results.note(SCENARIO, OURS, setting)
    for _ in range(run.repeats):
        for name, program in programs.items():
            yield f"{SCENARIO}: {name}", partial(_measure, run, name, program)


def _measure(run: Run, name: str, etcd: Path | None) -> None:
    with tempfile.TemporaryDirectory(prefix="bench-distance-") as folder:
        try:
            found = asyncio.run(_run_cases(Path(folder), etcd, 100_000 if run.quick else 1_000_000))
        except (ClusterFailed, OrbitError, TimeoutError) as error:
            raise SideFailed(f"{SCENARIO}: {name}: {error!r}") from error
    for case in CASES:
        run.results.add(SCENARIO, case, name, found[case])


async def _run_cases(folder: Path, etcd: Path | None, size: int) -> dict[str, dict[str, float]]:
    async with AsyncExitStack() as stack, asyncio.timeout(PATIENCE):
        relays = [await stack.enter_async_context(Relay(0, round_trip=ROUND_TRIP, rate=MBIT)) for _ in range(MEMBERS)]
        members = OrbitMembers(folder, relays) if etcd is None else EtcdMembers(folder, relays, etcd)
        stack.push_async_callback(members.close)
        await members.start(*range(MEMBERS))
        leader = await members.leader()
        channel = await stack.enter_async_context(Channel.from_url(members.endpoints[leader]))
        trial = Trial(members, relays, channel, follower=(leader + 1) % MEMBERS)
        return {CATCH_UP: await trial.catch_up(2 * size), LARGE: await trial.large_command(size)}
