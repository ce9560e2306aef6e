"""What the services and the transport of Raft ask of a member, without any consensus."""

from types import SimpleNamespace

from orbit_lite.raft import Configuration
from orbit_lite.raft.trust import Introduction
from orbit_lite.storage import MemoryLogStore


class StandIn:
    """Takes everybody for a member. A subclass adds `handle`, and whatever else its tests call."""

    core = SimpleNamespace(is_member=lambda node_id: True, configuration=Configuration("test"), last_index=2)

    def __init__(self, node_id, store_id, cluster_id="default", founding=""):
        self.node_id = node_id
        self.cluster_id = cluster_id
        self.founding = founding
        self.store = MemoryLogStore(store_id)

    def introduction(self):
        return Introduction(self.cluster_id, str(self.node_id), self.store.store_id, self.founding)

    def admit(self, node_id, store):
        pass

    def confirmed_by(self, node_id):
        return 0, 0

    async def meet(self, node_id, store):
        await self.remember_peer(node_id, store)

    async def remember_peer(self, node_id, store_id):
        self.store.remember_peer(node_id, store_id)
