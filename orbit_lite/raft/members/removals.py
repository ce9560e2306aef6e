"""Ends what a node remembers of a peer's store when that peer's membership ends.

A replacement has the name of the member that it replaces, and another store. So does a member that has lost its disk.
One fact tells them apart: whether the name was removed in between. So a node saves, for each name, the index of the
last committed entry that removed it. The store that it remembers for the name is always from after that entry.

A node learns of a removal from:

- its own log;
- any peer, once its own log is committed beyond the removal. A snapshot does not show the removals that it covers;
- the replacement itself, even earlier. The replacement may be the leader from which the node must get the log.

Only the replacement can end the old membership early, because its report proves that it has the log up to the removal.
With less, it could vote for a node that lacks committed entries. An empty store reports nothing, and stays refused.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite.model import NodeId
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.ports import LogStore
from orbit_lite.raft.trust import Introduction, is_news

#: The namespace of the ids in `LogStore.peers` under which removals are saved. Each removal has an id of its own, so it
#: fits wherever a store id fits. Releases up to 0.8.0 take these ids for former members, and drop them.
REMOVALS = "orbit-removal"
#: Two ids of that namespace are no removals. Releases that do not know one take it for the removal of a name that is
#: not in use. For the first, see `session_limit`.
SESSION_LIMIT = NodeId("max_sessions", REMOVALS)
#: A store has this id from its node's start until a stop at which it has every acknowledged write. Backups read it.
MAY_LAG = NodeId("may_lag", REMOVALS)

#: Most removals to keep of names that have not been added again.
_MOST_UNUSED = 16


@lru_cache(maxsize=256)
def _key(node_id: NodeId) -> NodeId:
    """Return the id under which a name's last removal is saved. It is a hash, since the name may be as long as fits."""
    return NodeId(hashlib.sha256(str(node_id).encode()).hexdigest()[:16], REMOVALS)


def saved_removal(store: LogStore, node_id: NodeId) -> int:
    """Return the index of a name's last removal, or 0 if the store has none."""
    return int(store.peers().get(_key(node_id), 0))


class Removals:
    """Saves the last removal of each name, and forgets the stores of former members.

    Args:
        in_thread: runs a function in the store's thread, after all functions that it has got earlier.
        on_saved: is called after each write, which may have forgotten a store.
    """

    def __init__(
        self,
        core: RaftCore,
        store: LogStore,
        in_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
        on_saved: Callable[[], None],
    ) -> None:
        self._core = core
        self._store = store
        self._in_thread = in_thread
        self._on_saved = on_saved
        self._commit_at_start = core.commit
        self._reported_own = 0  # the last removal of this node's name that a peer has reported

    def index_of(self, node_id: NodeId) -> int:
        """Return the index of the entry that last removed this name, or 0 if this node knows of none."""
        return saved_removal(self._store, node_id)

    def of_members(self) -> dict[str, int]:
        """Return the last removal of each name that is a member again. The node reports these to its peers."""
        members = self._core.configuration.members
        return {str(member.node_id): index for member in members if (index := self.index_of(member.node_id))}

    def is_missed_by(self, said: Introduction) -> bool:
        """Return whether a peer has not learned that this node has replaced an earlier member of its name."""
        node_id = self._core.node_id
        if said.members.get(str(node_id), "").partition("/")[0] == self._store.store_id:
            return False
        return said.removals.get(str(node_id), 0) < max(self.index_of(node_id), self._reported_own)

    async def take_from_log(self, removed: Mapping[NodeId, int]) -> None:
        """Save the indices of committed removals, and forget the stores of all nodes that are no members."""
        core = self._core
        commit = core.commit
        members = {member.node_id for member in (*core.configuration.members, *core.configuration_at(commit).members)}

        def save() -> None:
            for node_id, index in removed.items():
                self._save(node_id, index, "")
            for node_id in self._store.peers().keys() - members:
                if node_id.namespace == REMOVALS:
                    continue
                if self.index_of(node_id) <= commit:  # or else the log has yet to add this replacement
                    self._store.remember_peer(node_id, None)

        await self._in_thread(save)
        self._on_saved()

    async def take_from_peer(self, said: Introduction) -> None:
        """Save the removals that a peer reports, each with the store that the peer knows for the replacement."""
        core = self._core
        self._reported_own = max(self._reported_own, said.removals.get(str(core.node_id), 0))
        for member in core.configuration.members:
            name = str(member.node_id)
            index = said.removals.get(name, 0)
            if index <= core.commit or name == said.node_id:
                await self.take(member.node_id, index, said.members.get(name, ""))

    async def take(self, node_id: NodeId, index: int, store: str) -> None:
        """Save that the entry `index` has removed a name, unless that is known.

        Args:
            store: the store of the name's replacement, or "" if it is unknown.
        """
        if index > self.index_of(node_id):
            await self._in_thread(partial(self._save, node_id, index, store))
            self._on_saved()

    def _save(self, node_id: NodeId, index: int, store: str) -> None:
        """Do the work of `take`, in the store's thread. After a crash in between, the removal is learned again."""
        if index <= self.index_of(node_id):
            return
        configuration = self._core.configuration
        remembered = self._store.peers().get(node_id)
        if not store and remembered and index <= self._commit_at_start and node_id in configuration.voters:
            return  # a release that saves no removals may have met the replacement: wait for a peer that knows it
        is_later_start = remembered is not None and is_news(store, remembered)
        if node_id != self._core.node_id and not is_later_start:
            self._store.remember_peer(node_id, store or None)
        saved = {key: int(text) for key, text in self._store.peers().items() if key.namespace == REMOVALS}
        saved[_key(node_id)] = index
        unused = saved.keys() - {_key(member.node_id) for member in configuration.members} - {SESSION_LIMIT, MAY_LAG}
        outdated = sorted(unused, key=saved.__getitem__)[:-_MOST_UNUSED]
        if _key(node_id) not in outdated:
            self._store.remember_peer(_key(node_id), str(index))
        for key in outdated:
            self._store.remember_peer(key, None)
