"""Detects a node of another cluster that takes tasks from the same outbox, by the numbers with which nodes claim rows.

A claim has 63 bits: a constant, a hash of the node's id, and a random part. The constant and the hash are the node's
*signature*. The claims of release 0.6.0 are wholly random, so they lack the constant. Only a warning depends on these
parts.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from orbit_lite.model import NodeId

_CONSTANT: Final = 0x4F5242
#: The bits of the hash, and those of the random part.
_BITS: Final = 20
#: Seconds within which a node learns of a new member.
_JOINING: Final = 5.0


def new_claim(node_id: NodeId) -> int:
    """Return a new number with which a node marks the outbox rows that it claims.

    The high bits identify the node, by a constant and a hash of its id. The low bits are random.
    """
    return (_signature(node_id) << _BITS) + secrets.randbits(_BITS)


def _signature(node_id: NodeId) -> int:
    digest = int.from_bytes(sha256(str(node_id).encode()).digest())
    return (_CONSTANT << _BITS) + digest % (1 << _BITS)


class Strangers:
    """Tracks nodes that claim rows of the outbox, but are not known as members of this node's cluster."""

    def __init__(self, node_id: NodeId) -> None:
        self._members = {_signature(node_id)}
        #: By signature, when a node's claim was first seen.
        self._suspects: dict[int, float] = {}

    @property
    def has_suspects(self) -> bool:
        """Whether outbox rows were claimed by a node that is not known as a member of this cluster.

        Such a node may only have joined recently. `are_found` decides whether it belongs to another cluster.
        """
        return bool(self._suspects)

    def see(self, claims: Iterable[int], now: float) -> None:
        """Note the nodes that have recently claimed outbox rows, if they are not known as members of this cluster.

        Args:
            claims: the claim numbers from those rows. Each contains a hash of the claiming node's id.
        """
        for claim in claims:
            signature = claim >> _BITS
            if signature >> _BITS == _CONSTANT and signature not in self._members:
                self._suspects.setdefault(signature, now)

    def are_found(self, members: Iterable[NodeId], now: float) -> bool:
        """Return whether a node of another cluster takes tasks from the outbox.

        A node that has claimed rows but is not among the `members` may only just have joined this cluster. So it counts
        as foreign only if it is still no member a few seconds (`_JOINING`) later. This method returns True once for
        such a node, and then forgets the node until it claims rows again.
        """
        self._members.update(map(_signature, members))
        suspects = {signature: seen for signature, seen in self._suspects.items() if signature not in self._members}
        self._suspects = {signature: seen for signature, seen in suspects.items() if now - seen < _JOINING}
        return len(self._suspects) < len(suspects)
