"""The one way to start members of Raft: a `Lab` of them in memory, or one member on a socket."""

import asyncio
import random
from contextlib import asynccontextmanager

from orbit_lite.model import NodeId
from orbit_lite.raft import RaftConfig, RaftConsensus
from orbit_lite.services import GrpcRaftTransport, start_raft_server
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import run
from orbit_lite.testing.network import MemoryNetwork, MemoryTransport
from tests.helpers.machines import Ledger
from tests.helpers.waiting import until

A, B, C = NAMES = tuple(NodeId(name) for name in "abc")
CONFIG = RaftConfig(snapshot_entries=20, snapshot_trailing_entries=2, snapshot_chunk_bytes=64)
PATIENCE = 2 * CONFIG.election_timeout_max
#: For tests whose time is not virtual.
FAST_CONFIG = RaftConfig(
    election_timeout_min=0.1,
    election_timeout_max=0.2,
    heartbeat_interval=0.02,
    snapshot_entries=40,
    snapshot_trailing_entries=5,
)


class Lab:
    """Members on a network in memory, which a test can break. As a block, it stops them at its end.

    Attributes:
        stores: The store of each member. It outlasts a restart.
        ledgers: The machine of each member. It is new after a restart, and proposals call it by the name `machine`.
        transport: Makes the transport of a member that starts, from the network and the member's name.
    """

    machine = "data"

    def __init__(self, config=CONFIG, network=None):
        self.config = config
        self.network = network or MemoryNetwork()
        self.nodes = self.network.nodes
        self.stores = {}
        self.ledgers = {}
        self.transport = MemoryTransport

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.stop(*self.nodes)

    @property
    def loop(self):
        return asyncio.get_running_loop()

    def new_ledger(self, name):
        return Ledger()

    async def add(self, name, founders=NAMES, *, transport=None, **options):
        """Start a member, or start it again, and return it. `options` are those of `RaftConsensus`."""
        self.ledgers[name] = self.new_ledger(name)
        store = self.stores.setdefault(name, MemoryLogStore())
        usual = {"config": self.config, "store": store, "machines": {self.machine: self.ledgers[name]}}
        return await self.connect(RaftConsensus(name, founders, **usual | options), transport)

    async def connect(self, node, transport=None):
        """Start a member that the test has made, and return it."""
        self.nodes[node.node_id] = node
        try:
            await node.start(transport or self.transport(self.network, node.node_id))
        except BaseException:
            del self.nodes[node.node_id]
            raise
        return node

    async def found(self, names=NAMES, **options):
        """Start founders, and return them at once."""
        return [await self.add(name, names, **options) for name in names]

    async def start(self, names=NAMES):
        """Start founders, and return the leader."""
        await self.found(names)
        return await self.leader()

    async def stop(self, *names):
        """Stop members as in a crash: a leader does not hand over."""
        for name in names:
            await self.network.stop(self.nodes[name])

    async def leader(self, *, but=None):
        def find():
            return next((node for node in self.nodes.values() if node.is_leader() and node is not but), None)

        return await until(find, every=0.01, within=10)

    def followers(self):
        return [node for node in self.nodes.values() if not node.is_leader()]

    def by_role(self):
        """Return the members, with the leader first."""
        return sorted(self.nodes.values(), key=lambda node: not node.is_leader())

    async def agreed(self, timeout=10):
        """Check that all members have the same lines once each has read, and return the lines."""
        nodes = list(self.nodes.values())
        for node in nodes:
            await node.read(timeout)
        ledgers = [self.ledgers[node.node_id].lines for node in nodes]
        assert all(ledger == ledgers[0] for ledger in ledgers)
        return ledgers[0]

    async def check(self):
        """Check that the cluster commits, that all members agree and that none has failed. Return the lines."""
        leader = await self.leader()
        await leader.propose(self.machine, b"last", timeout=30)
        lines = await self.agreed(30)
        for node in self.nodes.values():
            assert node.failure is None
            assert node.pending_proposals == 0
        return lines

    async def close(self):
        await self.stop(*self.nodes)
        assert asyncio.all_tasks() == {asyncio.current_task()}, "a task was left behind"


def in_virtual_time(scenario):
    """Make a test of a function that takes a `Lab`. At its end, no task may be left."""

    async def told():
        random.seed(scenario.__name__)
        lab = Lab()
        await scenario(lab)
        await lab.close()

    def test():
        run(told())

    test.__name__ = scenario.__name__
    test.__doc__ = scenario.__doc__
    return test


@asynccontextmanager
async def on_a_socket(node, addresses, address=None, **options):
    """Run a member over gRPC. It listens at `address`, or else at its own among `addresses`.

    Yields the transport and the server. `options` are those of `start_raft_server`.
    """
    async with GrpcRaftTransport(node.node_id, addresses) as transport, node:
        await node.start(transport)
        async with await start_raft_server(node, address or addresses[node.node_id], **options) as server:
            yield transport, server
