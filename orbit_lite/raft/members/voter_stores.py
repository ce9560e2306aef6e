"""Lets a follower learn the stores of the other voters, before it needs them in an election.

Raft's requests introduce the leader and its followers to each other, but followers exchange no requests. A follower
that does not know a voter's store would accept the vote of an empty store under that name.

A wrong store would stop the healthy member, so two sources must agree. The process at the voter's address may have lost
its store, or may have been removed. The leader may remember the store of a member that was replaced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import KW_ONLY, dataclass, field
from itertools import count
from typing import Any

from orbit_lite._base.backoff import Backoff
from orbit_lite.model import NodeId
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.members.removals import Removals
from orbit_lite.raft.ports import AskingTransport, LogStore
from orbit_lite.raft.trust import Introduction, check_store

#: Delays between the starts of two attempts. A voter that returns must be known within two seconds.
_ATTEMPTS = Backoff(0.2, 1.25)


@dataclass(eq=False, repr=False)
class VoterStores:
    """Asks each voter whose store is unknown, in a task of its own, so that a silent voter delays no other.

    Attributes:
        check_identity: raises OrbitError unless an answer is from the named member.
        in_thread: runs a function in the store's thread.
        is_closed: set this to end the asking.
    """

    core: RaftCore
    transport: AskingTransport
    store: LogStore
    removals: Removals
    _: KW_ONLY
    check_identity: Callable[[NodeId, Introduction], None]
    in_thread: Callable[[Callable[[], Any]], Awaitable[Any]]
    spawn: Callable[[Coroutine[Any, Any, Any]], object]
    is_closed: bool = False
    _asked: set[NodeId] = field(default_factory=set)

    def review(self) -> None:
        """Start asking for the unknown stores. Call this when the leader, the members or the known stores change."""
        for voter in self.core.configuration.voters - self._asked:
            if self._is_wanted(voter):
                self._asked.add(voter)
                self.spawn(self._keep_asking(voter))

    def _is_wanted(self, voter: NodeId) -> bool:
        """Return whether this node and `voter` are two followers with votes, and the store of `voter` is unknown."""
        core = self.core
        if self.is_closed or core.leader is None or voter == core.node_id or voter in self.store.peers():
            return False
        return {core.node_id, voter} <= core.configuration.voters - {core.leader}

    async def _keep_asking(self, voter: NodeId) -> None:
        loop = asyncio.get_running_loop()
        for attempts in count(1):
            next_attempt = loop.time() + _ATTEMPTS.after(attempts, 0.5)
            if self._is_wanted(voter):
                await self._ask(voter)
            if not self._is_wanted(voter):
                break
            await asyncio.sleep(next_attempt - loop.time())
        self._asked.remove(voter)

    async def _ask(self, voter: NodeId) -> None:
        """Ask a voter for its store, and save the store if the leader counts it, too."""
        leader = self.core.leader
        if leader is None or leader not in self.store.peers():
            return  # its answer could not be checked
        name = str(voter)
        try:
            voter_said = await self.transport.ask_who(voter)
            self.check_identity(voter, voter_said)
            leader_said = await self.transport.ask_who(leader)
            self.check_identity(leader, leader_said)
            counted = leader_said.members.get(name, "")
            check_store(voter, voter_said.store, counted, None)
        except Exception:  # noqa: BLE001  # a user's transport may raise anything
            return
        removal = max(voter_said.removals.get(name, 0), leader_said.removals.get(name, 0))

        def save() -> None:
            # Removals are saved in this thread, too. Answers from before the last removal name the removed store.
            if removal >= self.removals.index_of(voter) and voter not in self.store.peers():
                self.store.remember_peer(voter, counted)

        await self.removals.take_from_peer(voter_said)
        if voter in self.core.configuration.voters:
            await self.in_thread(save)
