"""Remembers for a minute which actor types a departed member hosted, since the member is probably restarting."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from orbit_lite.model import NodeId, NodeStatus, NodeView

#: Seconds for which a member is expected back.
_RESTART: Final = 60.0


class _Host(NamedTuple):
    types: Collection[str]
    #: The time until which the member is expected to host these types. Infinite while the member runs.
    until: float


class Restarts:
    """Remembers which actor types each member hosts, and keeps that for a minute after a member has left.

    A member that has just left is probably restarting. The `now` arguments are times of the event loop's clock.
    """

    def __init__(self) -> None:
        self._hosts: dict[NodeId, _Host] = {}

    def note(self, members: Sequence[NodeView], now: float) -> None:
        """Record which actor types each member hosts. Call this whenever the cluster's list of members changes."""
        listed = {view.node.id for view in members}
        self._hosts = {
            node_id: _Host(host.types, min(host.until, now + _RESTART))
            for node_id, host in self._hosts.items()
            if host.until > now or node_id in listed
        }
        for view in members:
            types = view.node.capabilities.addressable_types
            if view.reachable and view.node.status is not NodeStatus.STOPPED:
                self._hosts[view.node.id] = _Host(types, math.inf)
            elif types:
                self._hosts.setdefault(view.node.id, _Host(types, now + _RESTART))

    def expects_host(self, actor_type: str, now: float) -> bool:
        """Return whether some member hosts this actor type, or hosted it within the last minute and may be restarting.

        A member that is draining still counts as a host.
        """
        return any(now < host.until and actor_type in host.types for host in self._hosts.values())
