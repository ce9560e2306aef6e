"""Transports in memory that can do less than `MemoryTransport`, or more."""

from orbit_lite.testing.network import MemoryTransport


class ThreeMethods:
    """Has only Raft's own RPCs."""

    def __init__(self, network, node_id):
        whole = MemoryTransport(network, node_id)
        self.send_vote_request = whole.send_vote_request
        self.send_append_entries = whole.send_append_entries
        self.broadcast_heartbeat = whole.broadcast_heartbeat


class AskingTransport(MemoryTransport):
    """Also asks members who they are."""

    async def ask_who(self, target):
        async def introduce(node):
            return node.introduction()

        return await self._network.carry(self._node_id, target, introduce)

    def heard_from(self, target):
        return None

    async def ask_around(self):
        return ()
