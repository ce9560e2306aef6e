"""Keeps the `max_sessions` under which a store's log is applied.

The limit decides which clients the table of sessions forgets, and so which commands of the log are refused. A node that
applied the log under another limit would reach another state than its peers, or than it had before its restart.
"""

from __future__ import annotations

import logging

from orbit_lite.model import NodeId
from orbit_lite.raft._members.removals import SESSION_LIMIT
from orbit_lite.raft.ports import LogStore
from orbit_lite.raft.trust import Introduction

__all__ = ["LimitComparison", "keep_limit", "saved_limit"]

_log = logging.getLogger("orbit_lite.raft")


def saved_limit(store: LogStore) -> int:
    """Return the limit that a store has saved, or 0 if it has none."""
    return int(store.peers().get(SESSION_LIMIT, 0))


def keep_limit(node_id: NodeId, store: LogStore, setting: int, *, has_log: bool) -> int:
    """Return the limit under which a starting node applies its log. Call this in the store's thread.

    A store that has no limit or no log yet saves the setting.
    """
    limit = saved_limit(store)
    if not limit or not has_log:
        store.remember_peer(SESSION_LIMIT, str(setting))
        return setting
    if limit != setting:
        _log.warning(
            "node %s ignores max_sessions=%d, because its log was applied with max_sessions=%d. "
            "Set it to %d again, also for each new member",
            *(node_id, setting, limit, limit),
        )
    return limit


class LimitComparison:
    """Logs an error for each peer that has another limit than this node."""

    def __init__(self, node_id: NodeId, store: LogStore) -> None:
        self._node_id = node_id
        self._store = store
        self._logged: set[tuple[str, int]] = set()

    def compare(self, said: Introduction) -> None:
        """Compare the limit in a peer's description of itself. Earlier releases name none."""
        ours, theirs = saved_limit(self._store), said.max_sessions
        if theirs not in (0, ours) and (said.node_id, theirs) not in self._logged:
            self._logged.add((said.node_id, theirs))
            _log.error(
                "node %s has max_sessions=%d, but %s has max_sessions=%d, so their states can differ. Replace the "
                "member whose limit differs from the cluster's: remove it, and add it again with an empty store and "
                "the cluster's limit",
                *(self._node_id, ours, said.node_id, theirs),
            )
