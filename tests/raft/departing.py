"""A cluster whose members can freeze."""

import asyncio
from contextlib import asynccontextmanager

from orbit_lite import NodeId
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import EchoingLedger
from tests.helpers.raft import Lab


class Network(MemoryNetwork):
    """Requests to a member in `frozen` get no answer."""

    frozen = ()

    async def carry(self, source, target, ask):
        if source in self.frozen or target in self.frozen:
            await asyncio.Event().wait()
        return await super().carry(source, target, ask)


class Journals(Lab):
    machine = "log"

    def new_ledger(self, name):
        return EchoingLedger()


@asynccontextmanager
async def cluster(names="abc", delay=0.001, config=None):
    """Yield the network, the leader, and then the followers."""
    async with Journals(config, Network(delay=delay)) as lab:
        for node in await lab.found([NodeId(name) for name in names]):
            await node.propose("log", b"first")
        await asyncio.sleep(2)
        yield lab.network, *lab.by_role()
    await asyncio.sleep(1)
