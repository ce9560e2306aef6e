"""Descriptions of nodes, and the leases that limit how long they are valid."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from orbit_lite.errors import ParseError
from orbit_lite.model.identifiers import AddressableReference, NodeId


class NodeStatus(enum.Enum):
    """ACTIVE nodes accept new work, DRAINING ones only finish their current work, STOPPED ones do neither."""

    ACTIVE = 0
    DRAINING = 1
    STOPPED = 2


def _check_aware(name: str, moment: datetime) -> None:
    if moment.tzinfo is None:
        raise ParseError(f"{name} must be an aware datetime")


@dataclass(frozen=True, slots=True)
class NodeCapabilities:
    """The actors that a node can host, and the node's tags.

    Attributes:
        addressable_types: the actor types, in the order announced.
        max_addressables: the most actors at a time, 0..2**32-1, or None if the node does not say.
        tags: any pairs of text.
    """

    addressable_types: tuple[str, ...] = ()
    max_addressables: int | None = None
    tags: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.max_addressables is not None and not 0 <= self.max_addressables < 1 << 32:
            raise ParseError(f"max_addressables {self.max_addressables}: must be in 0..2**32-1")


@dataclass(frozen=True, slots=True)
class NodeLease:
    """A node's lease, which says how long the node's description stays valid.

    Attributes:
        expires_at: when the lease ends, as a timezone-aware UTC datetime.
        renew_at: when the node should renew the lease, in the same form.
        challenge_token: a secret with which the node proves its identity when it renews the lease.
    """

    node_id: NodeId
    expires_at: datetime
    renew_at: datetime
    challenge_token: str | None = None

    def __post_init__(self) -> None:
        _check_aware("expires_at", self.expires_at)
        _check_aware("renew_at", self.renew_at)

    def is_expired(self, now: datetime) -> bool:
        """Return whether the lease has expired; true from `expires_at` on."""
        return now >= self.expires_at


@dataclass(frozen=True, slots=True)
class AddressableLease:
    """A lease that assigns an actor to a node for a limited time. Its times are timezone-aware UTC datetimes."""

    reference: AddressableReference
    node_id: NodeId
    expires_at: datetime
    renew_at: datetime

    def __post_init__(self) -> None:
        _check_aware("expires_at", self.expires_at)
        _check_aware("renew_at", self.renew_at)

    def is_expired(self, now: datetime) -> bool:
        """Return whether the lease has expired; true from `expires_at` on."""
        return now >= self.expires_at


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """The description of a node that other nodes see.

    Attributes:
        url: `http://host:port` or `http://host`.
        port: the node's port, even if `url` has it too.
    """

    id: NodeId
    url: str
    port: int
    capabilities: NodeCapabilities = field(default_factory=NodeCapabilities)
    status: NodeStatus = NodeStatus.ACTIVE
    lease: NodeLease | None = None

    def __post_init__(self) -> None:
        if not 0 <= self.port <= 65535:
            raise ParseError(f"port {self.port}: must be in 0..65535")

    @property
    def zone(self) -> str | None:
        """The node's `zone` setting."""
        return self.capabilities.tags.get("zone")


#: The `NodeView.last_error` of a member that has fallen silent, and has not stopped by itself.
LEASE_ENDED = "its lease has ended"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView:
    """A member of the cluster, as one node sees it.

    Attributes:
        reachable: whether the member is thought to be up.
        last_seen: seconds since the member was last heard from; 0 for the node itself, and if unknown.
        last_error: the last failure since then, or "".
    """

    node: NodeInfo
    reachable: bool
    is_self: bool = False
    last_seen: float = 0.0
    last_error: str = ""

    @property
    def is_active(self) -> bool:
        """Whether the node accepts new work, as far as known."""
        return self.reachable and self.node.status is NodeStatus.ACTIVE
