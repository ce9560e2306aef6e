"""Keeps the `max_sessions` under which a store's log is applied.

The limit decides which clients the table of sessions forgets, and so which commands of the log are refused. A node that
applied the log under another limit would reach another state than its peers, or than it had before its restart.

So the first founder saves its setting, and each other node saves the cluster's limit before any entry or snapshot.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any

from orbit_lite.model import AppendEntriesRequest, NodeId
from orbit_lite.raft.core.messages import InstallSnapshotRequest, Request
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.members.removals import SESSION_LIMIT
from orbit_lite.raft.ports import LogStore
from orbit_lite.raft.trust import Introduction

_log = logging.getLogger("orbit_lite.raft")

#: Seconds for which a request waits for the leader's limit. A user's transport may read no reply during that wait.
_LONGEST_WAIT = 3.0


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
            "node %s ignores max_sessions=%d, because its log was applied with max_sessions=%d. Set it to %d",
            *(node_id, setting, limit, limit),
        )
    return limit


async def take_limit(
    core: RaftCore,
    store: LogStore,
    limit: int,
    in_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
    on_limit: Callable[[int], None],
) -> None:
    """Save the cluster's limit for a node without a log, and call `on_limit` if that changes the node's limit."""
    if limit == saved_limit(store):
        return
    await in_thread(partial(store.remember_peer, SESSION_LIMIT, str(limit)))
    on_limit(limit)
    _log.warning(
        "node %s ignores max_sessions=%d, and takes its cluster's max_sessions=%d. Set it to %d",
        *(core.node_id, core.config.max_sessions, limit, limit),
    )


@dataclass(eq=False, repr=False)
class LimitAdoption:
    """Gives a node without a log the limit of the leader that sends it the log.

    The limit is durable before the log begins. After a crash in between, the node takes the limit again.

    Attributes:
        ask: returns a leader's limit, or 0 if no member names it.
        on_limit: is called with a new limit, once the store has it.
        in_thread: runs a function in the store's thread.
    """

    core: RaftCore
    store: LogStore
    _: KW_ONLY
    ask: Callable[[NodeId], Awaitable[int]]
    on_limit: Callable[[int], None]
    in_thread: Callable[[Callable[[], Any]], Awaitable[Any]]
    spawn: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]
    _source: NodeId | None = None  # the leader whose limit this node has; None while `_taking` runs
    _taking: asyncio.Task[None] | None = None

    def leader_to_ask(self, request: Request) -> NodeId | None:
        """Return a request's sender if this node must take that leader's limit before the request, or else None."""
        if self.core.last_index or self.core.duties.install is not None:
            return None
        if not isinstance(request, AppendEntriesRequest | InstallSnapshotRequest):
            return None
        if isinstance(request, AppendEntriesRequest) and not request.entries:
            return None
        return None if request.leader_id == self._source else request.leader_id

    async def take_from(self, leader: NodeId) -> None:
        """Take a leader's limit, or join the attempt that is under way. The attempt may outlast this wait."""
        if self._taking is None or self._taking.done():
            self._source = None
            self._taking = self.spawn(self._take(leader))
        await asyncio.wait([self._taking], timeout=_LONGEST_WAIT)

    async def _take(self, leader: NodeId) -> None:
        limit = await self.ask(leader)
        if not limit:
            _log.warning(
                "node %s could not learn its cluster's max_sessions from %s, and keeps max_sessions=%d. "
                "If the cluster has another limit, replace this member, and start it with that limit",
                *(self.core.node_id, leader, saved_limit(self.store)),
            )
        else:
            await take_limit(self.core, self.store, limit, self.in_thread, self.on_limit)
        self._source = leader


class LimitComparison:
    """Logs an error for each peer that has another limit than this node."""

    def __init__(self, core: RaftCore, store: LogStore) -> None:
        self._core = core
        self._store = store
        self._logged: set[tuple[str, int]] = set()

    def compare(self, said: Introduction) -> None:
        """Compare the limit in a peer's description of itself. Earlier releases name none."""
        if not self._core.last_index:
            return  # this node will take its leader's limit
        ours, theirs = saved_limit(self._store), said.max_sessions
        if theirs not in (0, ours) and (said.node_id, theirs) not in self._logged:
            self._logged.add((said.node_id, theirs))
            _log.error(
                "node %s has max_sessions=%d, but %s has max_sessions=%d, so their states can differ. Replace the "
                "member whose limit differs from the cluster's: remove it, and add it again with an empty store and "
                "the cluster's limit, while a member with that limit leads",
                *(self._core.node_id, ours, said.node_id, theirs),
            )
