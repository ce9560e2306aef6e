"""Whether a cluster can do without a voter. The leader and the operators' commands share this check."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from orbit_lite.model import NodeId
from orbit_lite.raft.core.quorum import is_majority

__all__ = ["why_needed"]


def why_needed(leaving: NodeId, voters: Collection[NodeId], missing: Mapping[NodeId, str], *, is_removed: bool) -> str:
    """Return why the cluster would have no majority without a voter; empty if it would have one.

    Args:
        voters: the present voters, including `leaving`.
        missing: the voters that do not count, each with the reason, such as "does not answer".
        is_removed: True if `leaving` ceases to be a voter, False if it only stops.
    """
    others = set(voters) - {leaving}
    if is_majority(others if is_removed else voters, others - missing.keys()):
        return ""
    lacking = ", ".join(f"{name} {reason}" for name, reason in missing.items())
    return f"without {leaving} the cluster would lose its majority and stop: of its {len(voters)} voters, {lacking}"
