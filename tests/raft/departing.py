"""A cluster whose members can freeze."""

import asyncio
from contextlib import asynccontextmanager

from orbit_lite import NodeId, RaftConsensus
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.network import MemoryNetwork
from tests.laws.members.deployment import Journal


class Network(MemoryNetwork):
    """Requests to a member in `frozen` get no answer."""

    frozen = ()

    async def carry(self, source, target, ask):
        if source in self.frozen or target in self.frozen:
            await asyncio.Event().wait()
        return await super().carry(source, target, ask)


@asynccontextmanager
async def cluster(names="abc", delay=0.001, config=None):
    """Yield the network, the leader, and then the followers."""
    network, ids = Network(delay=delay), [NodeId(name) for name in names]
    nodes = [RaftConsensus(name, ids, config, store=MemoryLogStore(), machines={"log": Journal()}) for name in ids]
    try:
        for node in nodes:
            await network.start(node)
        for node in nodes:
            await node.propose("log", b"first")
        await asyncio.sleep(2)
        yield network, *sorted(nodes, key=lambda node: not node.is_leader())
    finally:
        for node in nodes:
            await network.stop(node)
        await asyncio.sleep(1)


async def seconds_for(work):
    clock = asyncio.get_running_loop().time
    began = clock()
    await work
    return clock() - began
