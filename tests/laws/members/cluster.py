"""Real members of Raft, with gRPC and SQLite, and the operations that the manual describes."""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path

from orbit_lite import GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, start_raft_server
from orbit_lite.raft import ChangeRefused, Configuration, Member, RaftConfig
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.storage import MemoryLogStore, SqliteLogStore
from tests.helpers.machines import Tally

#: Without trailing entries, a member that has missed a snapshot's entries needs that snapshot.
CONFIG = RaftConfig(
    election_timeout_min=0.4, election_timeout_max=0.8, heartbeat_interval=0.1, snapshot_trailing_entries=0
)
PATIENCE = 30


def known_stores(store):
    """Return what a store remembers of its peers, without its notes on itself."""
    return {name: text for name, text in store.peers().items() if name.key not in ("max_sessions", "may_lag")}


def founded_store(founders, store_id=""):
    """Return the store of one of several founders that has begun without asking the others, as in 0.14.0."""
    from orbit_lite.raft.core.configurations import founding_id  # earlier releases run this module, too

    configuration = Configuration("default", tuple(map(Member, founders)), founding_id("default", founders, ""))
    return MemoryLogStore(store_id, bootstrap_state(configuration))


@dataclass(eq=False)
class Machine:
    """A disk, and the member that runs on it.

    Attributes:
        table: the addresses as they were when the machine was set up. Only its own address is ever corrected.
        is_wiped: whether the machine has taken a member's name without `add_node`.
        known: the ids of all stores that this member has ever remembered.
    """

    name: NodeId
    folder: Path
    table: dict
    join: bool = True
    is_wiped: bool = False
    is_up: bool = False
    known: set = field(default_factory=set)
    _cleanup: AsyncExitStack = field(default_factory=AsyncExitStack)

    @property
    def address(self):
        return self.table[self.name]

    async def start(self):
        self.transport = GrpcRaftTransport(self.name, self.table)
        self._cleanup.push_async_callback(self.transport.close)
        self.store = self._cleanup.enter_context(SqliteLogStore.open(self.folder))
        self.node = RaftConsensus(
            self.name, list(self.table), CONFIG, store=self.store, machines={"tally": Tally()}, join=self.join
        )
        await self.node.start(self.transport)
        self._cleanup.push_async_callback(self.node.stop)
        await self._cleanup.enter_async_context(await start_raft_server(self.node, self.address))
        self.is_up = True

    async def stop(self):
        if self.is_up:
            self.is_up = False
            await self.node.stop(hand_over=False)
        await self._cleanup.aclose()


class Cluster:
    """A cluster and its operator, who leaves out each operation that would cost the majority.

    Attributes:
        members: the machine of each member, by its name.
        removed: for each machine that was removed, the index of that entry.
        window: the seconds in which healthy voters must learn each other's stores.
    """

    def __init__(self, folder, reserve_port, window=2):
        self.window = window
        self.members = {}
        self.removed = {}
        self.machines = []
        self._folder = Path(folder)
        self._reserve_port = reserve_port

    def founders(self, names):
        """Set up the founders' machines, and return them."""
        table = {NodeId(name): self.new_address() for name in names}
        for name in table:
            machine = Machine(name, self._folder / name.key, dict(table), join=False)
            self.machines.append(machine)
            self.members[name] = machine
        return list(self.machines)

    async def found(self, names):
        for machine in self.founders(names):
            await machine.start()
        await self.rest()

    async def aclose(self):
        await asyncio.gather(*(machine.stop() for machine in self.machines))

    def new_address(self):
        return f"127.0.0.1:{self._reserve_port()}"

    def new_machine(self, name, address, **options):
        table = {member.name: member.address for member in self.members.values()} | {name: address}
        self.machines.append(Machine(name, self._folder / str(len(self.machines)), table, **options))
        return self.machines[-1]

    def healthy(self):
        return [machine for machine in self.members.values() if machine.is_up and not machine.is_wiped]

    def by_role(self):
        """Return the healthy members: the leader, and then the followers in the order in which they were added."""
        return sorted(self.healthy(), key=lambda machine: not machine.node.is_leader())

    def strangers(self):
        """Return the pairs of healthy members of which the first does not know the store of the second."""
        return [
            (machine.name.key, peer.name.key)
            for machine, peer in permutations(self.healthy(), 2)
            if not machine.store.peers().get(peer.name, "").startswith(peer.store.store_id)
        ]

    def _can_spare(self, name):
        return sum(machine.name != name for machine in self.healthy()) > len(self.members) / 2

    def check(self):
        for machine in self.healthy():
            assert machine.node.failure is None, f"law 8: {machine.name} has left consensus"
            machine.known.update(store.partition("/")[0] for store in machine.store.peers().values())
        for machine, index in self.removed.items():
            assert machine.node.status().configuration.member(machine.name) is None or (
                machine.node.core.last_index < index
            ), f"law 9: the removed {machine.name} is a member again"

    async def on_leader(self, operation):
        """Return what `operation` returns for the leader. Repeat it while it fails, as during an election."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + PATIENCE
        problem = "nobody leads"
        while loop.time() < deadline:
            self.check()
            for machine in self.members.values():
                if machine.is_up and machine.node.is_leader():
                    try:
                        await machine.node.read(timeout=2)
                        return await operation(machine.node)
                    except OrbitError as error:
                        problem = error
            await asyncio.sleep(0.05)
        raise AssertionError(f"law 8: {problem}")

    async def write(self):
        """Write through each healthy member, and let all of them catch up."""

        async def write(leader):
            for machine in self.healthy():
                await machine.node.propose("tally", b"", timeout=2)
            for machine in self.healthy():
                await machine.node.read(timeout=2)

        await self.on_leader(write)

    async def add_node(self, machine):
        async def add(leader):
            if machine.name not in leader.status().configuration.voters:
                await leader.add_node(machine.name, machine.address, timeout=2)

        self.members[machine.name] = machine
        await self.on_leader(add)

    async def remove_node(self, name):
        async def remove(leader):
            if name in leader.get_cluster_nodes():
                await leader.remove_node(name, timeout=2)
            return leader.core.log.configuration_index

        index = await self.on_leader(remove)
        self.removed[self.members.pop(name)] = index

    # ------------------------------------------------------------ operations

    async def rest(self, _=None):
        """Let the healthy members run beside each other for the time that law 9 allows, or until all know all."""
        await self.write()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.window
        while self.strangers():
            assert loop.time() < deadline, f"law 9: these voters would accept an empty store: {self.strangers()}"
            await asyncio.sleep(0.05)
        self.check()

    async def add(self, name):
        if name not in self.members:
            machine = self.new_machine(name, self.new_address())
            await machine.start()
            await self.add_node(machine)

    async def remove(self, name):
        """Remove a member, whose process goes on running."""
        if len(self.members) > 3 and self._can_spare(name):
            await self.remove_node(name)

    async def replace(self, name):
        """Start an empty store at the member's address. Then remove the member, and add it at once."""
        if self._can_spare(name):
            await self.members[name].stop()
            machine = self.new_machine(name, self.members[name].address)
            await machine.start()
            await self.remove_node(name)
            await self.add_node(machine)

    async def replace_elsewhere(self, name, meanwhile=None):
        """Remove a member, whose process goes on running. Add it at a new address, where it starts late."""

        async def add_in_vain(leader):
            with suppress(ChangeRefused):
                await leader.add_node(name, machine.address, timeout=0.5)

        if self._can_spare(name):
            machine = self.new_machine(name, self.new_address())
            await self.remove_node(name)
            await self.on_leader(add_in_vain)
            if meanwhile is not None:
                await meanwhile()
                await self.on_leader(add_in_vain)
            await machine.start()
            await self.add_node(machine)

    async def move(self, name):
        async def move(leader):
            if leader.get_address(name) != machine.address:
                await leader.move_node(name, machine.address, timeout=2)

        machine = self.members[name]
        if machine in self.healthy() and self._can_spare(name):
            await machine.stop()
            machine.table[name] = self.new_address()
            await self.on_leader(move)
            await machine.start()

    async def stop(self, name):
        if self._can_spare(name):
            await self.members[name].stop()

    async def restart(self, name):
        await self.members[name].stop()
        await self.members[name].start()

    async def lose_disk(self, name):
        """Start a member with an empty store, and tell nobody."""
        if self._can_spare(name):
            await self.members[name].stop()
            self.members[name] = self.new_machine(name, self.members[name].address, is_wiped=True)
            await self.members[name].start()

    async def snapshot(self, _=None):
        """Cut all logs, so that the members that are down catch up by a snapshot."""
        await self.write()
        for machine in self.healthy():
            await machine.node.take_snapshot()

    async def lead(self, name):
        if self.members[name] in self.healthy():
            await self.on_leader(lambda leader: leader.transfer_leadership(name))
            await self.write()
