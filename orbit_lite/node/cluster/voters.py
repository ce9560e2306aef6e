"""Promotes new nodes to voters, if that lets the cluster survive the loss of one more node.

Two voters are no safer than one: the loss of either stops the cluster. So nodes are promoted in pairs, and the number
of voters grows from one to three, five and seven. A cluster of one keeps running when a second node joins and leaves.
Other nodes stay learners, which also host actors. Operators can promote any member.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from orbit_lite.background import Tasks
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft import FollowerStatus, RaftConsensus
from orbit_lite.raft.core.progress import ProgressState

__all__ = ["MOST_VOTERS", "Voters", "next_voter"]

_log = logging.getLogger("orbit_lite.node")

#: As etcd and Consul advise; a majority of seven survives the loss of three.
MOST_VOTERS: Final = 7

#: Seconds between two checks of the members, and how long a node may be silent and still be promoted.
_PAUSE = 0.25
_FRESH = 1.0
#: Seconds for a change to be committed.
_STEP = 4.0


def next_voter(voters: int, followers: Iterable[FollowerStatus]) -> NodeId | None:
    """Return the learner that should vote next, or None. voters: how many there are, the leader included."""
    wanted = 1 + voters % 2
    ready = [
        follower.node_id
        for follower in followers
        if not follower.is_voter and follower.state is ProgressState.REPLICATE and follower.silence < _FRESH
    ]
    return min(ready) if len(ready) >= wanted and voters + wanted <= MOST_VOTERS else None


class Voters:
    """Runs on every node, but acts only on the leader."""

    def __init__(self, consensus: RaftConsensus, *, may_vote: Callable[[NodeId], bool]) -> None:
        """may_vote: whether a node was admitted as a voter."""
        self._consensus = consensus
        self._may_vote = may_vote
        self._tasks = Tasks()

    def start(self) -> None:
        """Start promoting learners, once consensus has started."""
        self._tasks.spawn(self._run(), "voters")

    async def close(self) -> None:
        """Stop promoting learners."""
        await self._tasks.cancel()

    async def _run(self) -> None:
        consensus = self._consensus
        while consensus.is_running:
            node_id = None
            if consensus.is_leader():
                status = consensus.status()
                followers = [one for one in status.followers if one.is_voter or self._may_vote(one.node_id)]
                node_id = next_voter(len(status.configuration.voters), followers)
            if node_id is None:
                await asyncio.sleep(_PAUSE)
                continue
            try:
                await consensus.promote(node_id, timeout=_STEP)
                _log.info("node %s votes in cluster %s now", node_id, consensus.cluster_id)
            except OrbitError as error:  # it has left, or another node leads
                _log.info("node %s does not vote yet: %s", node_id, error)
                await asyncio.sleep(_PAUSE)
