"""Members of Raft on a network in memory, which a test can break."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from orbit_lite.model import NodeId
from orbit_lite.raft import RaftConfig, RaftConsensus
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import VirtualTimeLoop, run
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Ledger

FAST_CONFIG = RaftConfig(
    election_timeout_min=0.1,
    election_timeout_max=0.2,
    heartbeat_interval=0.02,
    snapshot_entries=40,
    snapshot_trailing_entries=5,
)

NAMES = tuple(NodeId(name) for name in "abc")
CONFIG = RaftConfig(snapshot_entries=20, snapshot_trailing_entries=2, snapshot_chunk_bytes=64)
PATIENCE = 2 * CONFIG.election_timeout_max


class Lab:
    """A cluster on a network that a test can break."""

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.stores: dict[NodeId, Any] = {}
        self.ledgers: dict[NodeId, Ledger] = {}

    @property
    def loop(self) -> VirtualTimeLoop:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        return loop

    async def start(self, names: Sequence[NodeId] = NAMES) -> RaftConsensus:
        """Start founders, and return the leader."""
        for name in names:
            await self.add(name, names)
        return await self.leader()

    async def add(self, name: NodeId, names: Sequence[NodeId] = NAMES, **options: Any) -> RaftConsensus:
        store = self.stores.setdefault(name, MemoryLogStore())
        ledger = self.ledgers[name] = Ledger()
        options = {"config": CONFIG, "store": store, "machines": {"data": ledger}} | options
        node = RaftConsensus(name, names, **options)
        await self.network.start(node)
        return node

    async def leader(self, *, but: RaftConsensus | None = None) -> RaftConsensus:
        for _ in range(1_000):
            for node in self.network.nodes.values():
                if node.is_leader() and node is not but:
                    return node
            await asyncio.sleep(0.01)
        raise AssertionError("nobody was elected")

    def followers(self) -> list[RaftConsensus]:
        return [node for node in self.network.nodes.values() if not node.is_leader()]

    async def check(self) -> list[bytes]:
        """Check that the cluster commits and all nodes agree, and return the ledger."""
        leader = await self.leader()
        await leader.propose("data", b"last", timeout=30)
        nodes = list(self.network.nodes.values())
        for node in nodes:
            await node.read(30)
            assert node.failure is None
            assert node.pending_proposals == 0
        ledgers = [self.ledgers[node.node_id].lines for node in nodes]
        assert all(ledger == ledgers[0] for ledger in ledgers)
        return ledgers[0]

    async def close(self) -> None:
        for node in list(self.network.nodes.values()):
            await self.network.stop(node)
        assert asyncio.all_tasks() == {asyncio.current_task()}, "a task was left behind"


def in_virtual_time(scenario: Callable[[Lab], Awaitable[None]]) -> Callable[[], None]:
    async def told() -> None:
        random.seed(scenario.__name__)
        lab = Lab()
        await scenario(lab)
        await lab.close()

    def test() -> None:
        run(told())

    test.__name__ = scenario.__name__
    test.__doc__ = scenario.__doc__
    return test
