"""Chooses where an actor lives: by an explicit map, else by rendezvous hashing (Thaler & Ravishankar 1998).

All nodes that see the same hosts choose the same one without communication. When a node joins or leaves, only the
actors that it gains or loses move: the others keep their highest score.

Among many hosts only a sample is scored, so that a choice among 1,000 costs no more than one among 20. Hosts hash to
buckets, and each actor visits the buckets in an order of its own until it has enough hosts. A change of the hosts then
moves about twice as many actors as it must.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import blake2b

from orbit_lite._base.caches import lru_cache
from orbit_lite.model import AddressableReference, NodeId

#: Up to this many hosts, all are scored.
_MANY = 64
_SAMPLE = 16
_BUCKETS = 256


class Placement:
    """Chooses a node for an actor.

    Args:
        explicit: pins actors to nodes. A key is the text of a reference (`Type:key`), or a type (`Type`) for all its
            actors. A pinned actor lives only on its node, even if the node does not announce the type. This makes
            actors reachable on nodes that announce nothing, such as the nodes of Orbit-RS.
    """

    __slots__ = ("_buckets", "_explicit")

    def __init__(self, explicit: Mapping[str, NodeId] | None = None) -> None:
        self._explicit = dict(explicit or {})
        self._buckets: dict[str, tuple[tuple[NodeId, ...], list[list[NodeId]]]] = {}

    def place(self, reference: AddressableReference, hosts: Sequence[NodeId]) -> NodeId | None:
        """Choose the actor's node among `hosts`, whose order does not matter. Return None if `hosts` is empty.

        An actor that is pinned to a node always gets that node, whatever `hosts` contains.
        """
        if self._explicit:
            pinned = self._explicit.get(str(reference)) or self._explicit.get(reference.addressable_type)
            if pinned is not None:
                return pinned
        if len(hosts) < 2:
            return hosts[0] if hosts else None
        if len(hosts) > _MANY:
            hosts = self._sample(
                reference.addressable_type, tuple(hosts), blake2b(f"{reference}\0".encode(), digest_size=8).digest()
            )
        return _highest(reference, tuple(hosts))

    def _sample(self, addressable_type: str, hosts: tuple[NodeId, ...], digest: bytes) -> list[NodeId]:
        known, buckets = self._buckets.get(addressable_type, ((), []))
        if known is not hosts and known != hosts:
            buckets = [[] for _ in range(_BUCKETS)]
            for node in hosts:
                buckets[blake2b(_text_of(node), digest_size=1).digest()[0]].append(node)
        self._buckets[addressable_type] = hosts, buckets
        sample: list[NodeId] = []
        index = digest[0]
        while len(sample) < _SAMPLE:
            sample += buckets[index % _BUCKETS]
            index += digest[1] | 1  # an odd step reaches every bucket
        return sample

    def __repr__(self) -> str:
        return f"<Placement {len(self._explicit)} explicit, else rendezvous>"


@lru_cache(1)  # a node asks twice in a row: where a call goes, and which home to propose
def _highest(reference: AddressableReference, hosts: tuple[NodeId, ...]) -> NodeId:
    prefix = f"{reference}\0".encode()
    return max([(blake2b(prefix + _text_of(node), digest_size=8).digest(), node) for node in hosts])[1]


@lru_cache(4096)
def _text_of(node: NodeId) -> bytes:
    return str(node).encode()
