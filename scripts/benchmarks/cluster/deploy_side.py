"""The clusters and the writers of the scenario `deploy`. The writers send the same bytes to orbit-lite and to etcd.

Each writer begins a day at another member, and stays there until an attempt fails. It then tries the next member.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import signal
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar

from benchmarks.cluster.deploy import DAYS, FREEZE_LEADER, KILL_LEADER, ROLLING, STOP_FOLLOWER
from benchmarks.cluster.deploy_member import RANGE, RangeRequest, RangeResponse
from benchmarks.cluster.raft import ETCD, MEMBERS
from benchmarks.cluster.raft_side import PUT, PutRequest, PutResponse
from benchmarks.contender import HOST
from benchmarks.side import serve
from orbit_lite import Channel, OrbitError
from orbit_lite.services import RaftAdminClient
from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.ports import reserve

T = TypeVar("T")

#: Seconds between two puts of a writer, for one attempt, and for all attempts of a put.
INTERVAL, ATTEMPT, PATIENCE = 0.02, 1.0, 5.0
#: Seconds for which a member stays away: longer than an election takes. In a rolling restart, it returns at once.
AWAY = 2.5
#: Seconds of undisturbed writes before a day, after it, and after each step of a rolling restart.
CALM = 0.5
#: Seconds in which a member must start, or end.
LIMIT = 60.0


class OrbitMembers:
    """Three processes of `deploy_member`, with the methods of `LocalEtcd`."""

    def __init__(self, folder: Path, python: str) -> None:
        self._command = [python, "-m", "benchmarks.cluster.deploy_member", str(folder)]
        self._reservations = ExitStack()
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self.endpoints = [f"http://{HOST}:{self._reservations.enter_context(reserve()).port}" for _ in range(MEMBERS)]

    async def start(self, *members: int) -> None:
        for member in members:
            command = [*self._command, str(member), *self.endpoints]
            # Linux shares the CPU among sessions, and each of etcd's members has its own.
            child = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)  # noqa: ASYNC220
            self._children[member] = child

    async def kill(self, *members: int) -> None:
        for member in members:
            with self._children.pop(member) as child:
                child.kill()

    async def leader(self) -> int:
        while True:
            status = await ask(self.endpoints[0], lambda channel: RaftAdminClient(channel).status())
            if status.leader is not None:
                return int(status.leader.key)
            await asyncio.sleep(INTERVAL)

    async def close(self) -> None:
        await self.kill(*self._children)
        self._reservations.close()


Cluster = OrbitMembers | LocalEtcd


def put(channel: Channel, key: bytes) -> Awaitable[PutResponse]:
    return channel.unary_unary(PUT, PutRequest(key, key), PutResponse, timeout=ATTEMPT)


async def ask(endpoint: str, question: Callable[[Channel], Awaitable[T]]) -> T:
    """Ask one member until it answers. Raises TimeoutError."""
    async with asyncio.timeout(LIMIT):
        while True:
            with suppress(OrbitError):
                async with Channel.from_url(endpoint) as channel:
                    return await question(channel)
            await asyncio.sleep(0.1)


async def start(cluster: Cluster, *members: int) -> None:
    """Start members, and wait until each takes a write."""
    await cluster.start(*members)
    for member in members:
        await ask(cluster.endpoints[member], lambda channel: put(channel, b"ready"))


async def restart(cluster: Cluster, member: int, number: signal.Signals, away: float) -> None:
    child = cluster._children[member]
    child.send_signal(number)
    await asyncio.to_thread(child.wait, LIMIT)
    await cluster.kill(member)  # it only cleans up
    await asyncio.sleep(away)
    await start(cluster, member)


async def disturb(cluster: Cluster, day: str, leader: int) -> None:
    if day == FREEZE_LEADER:
        cluster._children[leader].send_signal(signal.SIGSTOP)  # type: ignore[attr-defined, unused-ignore]
        await asyncio.sleep(AWAY + ATTEMPT)
        cluster._children[leader].send_signal(signal.SIGCONT)  # type: ignore[attr-defined, unused-ignore]
    elif day == ROLLING:
        for member in range(MEMBERS):
            await restart(cluster, member, signal.SIGTERM, away=0)
            await asyncio.sleep(CALM)
    else:
        member = (leader + 1) % MEMBERS if day == STOP_FOLLOWER else leader
        await restart(cluster, member, signal.SIGKILL if day == KILL_LEADER else signal.SIGTERM, AWAY)  # type: ignore[attr-defined, unused-ignore]


class Writer:
    """Puts new keys, one after the other.

    Attributes:
        acknowledged: when each key's put returned.
        failed: how many puts were given up.
    """

    def __init__(self, endpoints: list[str], first: int, day: str) -> None:
        self.acknowledged: dict[bytes, float] = {}
        self.failed = 0
        self._prefix = f"{day}/{first}/".encode()
        self._endpoints = itertools.cycle(endpoints[first:] + endpoints[:first])
        self._channel = Channel.from_url(next(self._endpoints))

    async def run(self, is_over: asyncio.Event) -> None:
        try:
            for number in itertools.count():
                is_last = is_over.is_set()  # a further put ends a pause that is still going on
                await self._write(self._prefix + b"%d" % number)
                if is_last:
                    return
                await asyncio.sleep(INTERVAL)
        finally:
            self._channel.close()

    async def _write(self, key: bytes) -> None:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with suppress(OrbitError):
                await put(self._channel, key)
                self.acknowledged[key] = time.monotonic()
                return
            self._channel.close()
            self._channel = Channel.from_url(next(self._endpoints))
            await asyncio.sleep(INTERVAL)
        self.failed += 1


async def keys_of(endpoint: str, day: str) -> set[bytes]:
    """Return the keys of a day that a member has, by a linearizable read."""
    request = RangeRequest(f"{day}/".encode(), f"{day}0".encode())  # "0" follows "/"
    reply = await ask(endpoint, lambda channel: channel.unary_unary(RANGE, request, RangeResponse, timeout=PATIENCE))
    return {pair.key for pair in reply.kvs}


async def live(cluster: Cluster, day: str) -> dict[str, float]:
    """Return the longest time between two acknowledged puts of a day, and how many puts have failed or were lost."""
    leader = await cluster.leader()
    writers = [Writer(cluster.endpoints, first, day) for first in range(MEMBERS)]
    is_over = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for writer in writers:
            tasks.create_task(writer.run(is_over))
        await asyncio.sleep(CALM)
        await disturb(cluster, day, leader)
        await asyncio.sleep(CALM)
        is_over.set()
    acknowledged = {key: at for writer in writers for key, at in writer.acknowledged.items()}
    everywhere = set(acknowledged)
    for endpoint in cluster.endpoints:
        everywhere &= await keys_of(endpoint, day)
    return {
        "s": max(later - earlier for earlier, later in itertools.pairwise(sorted(acknowledged.values()))),
        "puts": len(acknowledged),
        "failed": sum(writer.failed for writer in writers),
        "lost": len(acknowledged) - len(everywhere),
    }


async def measure(kind: str, program: str, *, is_quick: bool) -> dict[str, Any]:
    """Return the figures of each day. A quick run has only the first day."""
    with tempfile.TemporaryDirectory(prefix="bench-deploy-") as folder:
        cluster: Cluster
        if kind == ETCD:
            cluster = LocalEtcd(Path(folder), MEMBERS, program=program, election_timeout=1.0)
        else:
            cluster = OrbitMembers(Path(folder), program)
        try:
            await start(cluster, *range(MEMBERS))
            return {day: await live(cluster, day) for day in (DAYS[:1] if is_quick else DAYS)}
        finally:
            await cluster.close()


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # hides the warnings about failed dials
    asyncio.run(serve({"measure": measure}))
