"""Clients of a cluster of processes, which record what they see.

Each client has one operation under way, and tries it at one node after the other until it is answered. A write keeps
its number in the session, so it takes effect once. A write that was given up may have taken effect, or still do so: the
history has it without an end. A read that was given up is left out.
"""

from __future__ import annotations

import asyncio
import dataclasses
import time
from collections.abc import Sequence
from random import Random
from typing import Self

from betterproto.lib.google.protobuf import BytesValue

from orbit_lite._base.background import create_task
from orbit_lite.errors import OrbitError
from orbit_lite.rpc import Channel
from orbit_lite.testing.simulation import Call, KeyValueOperation, KeyValueWorkload, Verdict, check_linearizability
from raft_processes.service import CLIENT, PROPOSE, READ, SEQ

ATTEMPT = 1.0  # seconds until another node is tried
PATIENCE = 30.0  # seconds until an operation is given up
BACK_OFF = 0.05  # most seconds between two attempts
REST = 0.01  # most seconds between two operations
FOLLOWER_READS = 0.4  # share of the reads that go to any node

History = list[Call[KeyValueOperation]]


class RecordingClient:
    """A client of the key-value machine that records its operations for a linearizability check.

    Attributes:
        calls: the client's history, with times from `time.monotonic()`.
        given_up: the number of operations without an outcome.
    """

    def __init__(self, name: str, addresses: Sequence[str], random: Random, *, patience: float = PATIENCE) -> None:
        self.name = name
        self.calls: History = []
        self.given_up = 0
        self._patience = patience
        self._random = random
        self._channels = [Channel.from_url(address) for address in addresses]
        self._target = random.randrange(len(addresses))
        self._seq = 0

    async def do(self, operation: KeyValueOperation) -> bytes | None:
        """Send an operation to the cluster, record it in `calls`, and return its result.

        Failed requests are retried for a limited time. If none succeeds, return None. A read without a result is not
        recorded.
        """
        command = KeyValueWorkload().command(operation)
        if command is None and self._random.random() < FOLLOWER_READS:
            self._target = self._random.randrange(len(self._channels))
        self._seq += command is not None
        started, result = time.monotonic(), None
        try:
            result = await self._until_answered(operation, command, started + self._patience)
        finally:
            self.given_up += result is None
            if result is not None:
                self.calls.append(Call(self.name, operation, started, time.monotonic(), result))
            elif command is not None:
                self.calls.append(Call(self.name, operation, started))
        return result

    async def _until_answered(self, operation: KeyValueOperation, command: bytes | None, end: float) -> bytes | None:
        while time.monotonic() < end:
            try:
                return await self._ask(self._channels[self._target], operation, command)
            except (OrbitError, TimeoutError):
                self._target = self._random.randrange(len(self._channels))
                await asyncio.sleep(self._random.random() * BACK_OFF)
        return None

    async def _ask(self, channel: Channel, operation: KeyValueOperation, command: bytes | None) -> bytes:
        async with asyncio.timeout(ATTEMPT):
            if not channel.is_connected:
                await channel.connect()  # at once: the channel's own attempts wait longer and longer
            if command is None:
                reply = await channel.unary_unary(READ, BytesValue(operation.key.encode()), BytesValue, timeout=ATTEMPT)
            else:
                session = {CLIENT: self.name, SEQ: str(self._seq)}
                request = BytesValue(command)
                reply = await channel.unary_unary(PROPOSE, request, BytesValue, timeout=ATTEMPT, metadata=session)
        return bytes(reply.value)

    async def close(self) -> None:
        for channel in self._channels:
            channel.close()
        for channel in self._channels:
            await channel.wait_closed()


class WindowedWorkload:
    """Draws the operations of all clients. It uses a few keys (a window) for a while, and then moves on to fresh keys.

    Each key thus gets only a limited number of operations. Keys share no state, so the linearizability checker can
    check a history of any length in small parts, one key at a time.

    Args:
        size: how many operations each key gets, on average, before the window moves on.
        keys: the number of keys in a window. The checker can handle about eight concurrent clients for each key.
    """

    def __init__(self, size: int = 300, keys: int = 1) -> None:
        self._size = size * keys
        self._keys = keys
        self._drawn = 0
        self._window = KeyValueWorkload(keys)

    def draw(self, client: str, number: int, random: Random) -> KeyValueOperation:
        if self._drawn and self._drawn % self._size == 0:
            self._window = KeyValueWorkload(self._keys)
        operation = self._window.draw(client, number, random)
        key = f"w{self._drawn // self._size}.{operation.key}"
        self._drawn += 1
        return dataclasses.replace(operation, key=key)


class Load:
    """Runs clients that keep sending operations to a cluster, for the duration of an `async with` block.

    For example: `async with Load(addresses, seed=7) as load`.

    Args:
        rest: the longest pause between two operations of a client, in seconds.
    """

    def __init__(
        self, addresses: Sequence[str], *, seed: int, clients: int = 6, rest: float = REST, patience: float = PATIENCE
    ) -> None:
        self._workload = WindowedWorkload(keys=max(1, clients // 6))
        self._random = Random(seed)
        self._clients = [
            RecordingClient(f"c{number + 1}", addresses, Random(self._random.random()), patience=patience)
            for number in range(clients)
        ]
        self._rest = rest
        #: Acknowledged writes, in order.
        self.acknowledged: History = []
        self._tasks: list[asyncio.Task[None]] = []
        self._is_over = False

    async def __aenter__(self) -> Self:
        self._tasks = [create_task(self._work(client)) for client in self._clients]
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.finish()

    async def finish(self) -> None:
        """Let every client finish its current operation. A second call has no effect."""
        self._is_over = True
        await asyncio.gather(*(task for task in self._tasks if not task.cancelled()))

    async def _work(self, client: RecordingClient) -> None:
        number = 0
        try:
            while not self._is_over:
                number += 1
                operation = self._workload.draw(client.name, number, self._random)
                result = await client.do(operation)
                if result is not None and operation.kind != "get":
                    self.acknowledged.append(client.calls[-1])
                await asyncio.sleep(self._random.random() * self._rest)
        finally:
            await client.close()

    @property
    def history(self) -> History:
        return [call for client in self._clients for call in client.calls]

    @property
    def given_up(self) -> int:
        return sum(client.given_up for client in self._clients)

    async def progress(self, writes: int = 20) -> None:
        """Return when this many more writes have been acknowledged. Raises the error of a failed client."""
        wanted = len(self.acknowledged) + writes
        while len(self.acknowledged) < wanted:
            self.check()
            await asyncio.sleep(REST)

    def check(self) -> None:
        """If one of the background clients has ended with an exception, raise that exception."""
        for task in self._tasks:
            if task.done():
                task.result()


async def verdict_of(history: History, addresses: Sequence[str]) -> Verdict:
    """Read every key once more, and check that the history together with these reads is linearizable.

    The extra reads reveal any acknowledged write that the cluster has lost. Call this only after all clients that
    recorded `history` have stopped.
    """
    reader = RecordingClient("reader", addresses, Random(0))
    try:
        for key in dict.fromkeys(call.operation.key for call in history):
            await reader.do(KeyValueOperation("get", key))
    finally:
        await reader.close()
    return check_linearizability([*history, *reader.calls], KeyValueWorkload())
