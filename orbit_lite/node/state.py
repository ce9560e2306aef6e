"""The states of a node, and the status that it reports to others."""

from __future__ import annotations

import enum

from orbit_lite.model import NodeStatus

__all__ = ["STATUS", "NodeState"]


class NodeState(enum.Enum):
    """States of a node. It goes through them in this order, and never goes back."""

    NEW = "new"
    STARTING = "starting"
    ACTIVE = "active"
    DRAINING = "draining"
    STOPPED = "stopped"


#: The status that a node reports to others in each state.
STATUS = {
    NodeState.NEW: NodeStatus.STOPPED,
    NodeState.STARTING: NodeStatus.STOPPED,
    NodeState.ACTIVE: NodeStatus.ACTIVE,
    NodeState.DRAINING: NodeStatus.DRAINING,
    NodeState.STOPPED: NodeStatus.STOPPED,
}
