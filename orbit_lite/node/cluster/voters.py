"""Which members of a cluster vote, and why some do not vote yet.

A learner is promoted once it has the whole state, and lags by less than `election_timeout_min`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft import FollowerStatus, RaftConsensus
from orbit_lite.raft.core.progress import ProgressState
from orbit_lite.raft.core.status import describe_stall
from orbit_lite.raft.operations import Operations
from orbit_lite.telemetry.metrics import Sample

_log = logging.getLogger("orbit_lite.node")

#: As etcd and Consul advise; a majority of seven survives the loss of three.
MOST_VOTERS: Final = 7

#: Seconds between two checks of the members, and how long a node may be silent and still be promoted.
_PAUSE = 0.25
_FRESH = 1.0
#: Seconds for a change to be committed.
_STEP = 4.0


def next_voter(voters: int, followers: Iterable[FollowerStatus]) -> NodeId | None:
    """Return the learner to promote next, or None if no promotion would make the cluster safer now.

    Args:
        voters: the current number of voters, including the leader.
    """
    wanted = 1 + voters % 2
    ready = [
        follower.node_id
        for follower in followers
        if not follower.is_voter and follower.state is ProgressState.REPLICATE and follower.silence < _FRESH
    ]
    return min(ready) if len(ready) >= wanted and voters + wanted <= MOST_VOTERS else None


class Voters:
    """Promotes learners to voters whenever the cluster can then survive the loss of one more node.

    Only the leader promotes. Two voters are no safer than one, because the loss of either stops the cluster. So
    learners are promoted in pairs, and the number of voters grows from one to three, five and seven. The second node of
    a cluster thus stays a learner, and can leave again without stopping the first.

    Nodes that stay learners host actors, too. An operator can promote any of them by hand.

    Args:
        may_vote: returns whether a node's invitation to the cluster allows it to become a voter.
    """

    def __init__(self, consensus: RaftConsensus, *, may_vote: Callable[[NodeId], bool]) -> None:
        self._consensus = consensus
        self._may_vote = may_vote
        self._tasks = Tasks()
        self._reasons: dict[NodeId, str] = {}  # by learner, from the latest check; empty for a learner that could vote

    def start(self) -> None:
        """Start promoting learners, once consensus has started."""
        self._tasks.spawn(self._run(), "voters")

    async def close(self) -> None:
        """Stop promoting learners."""
        await self._tasks.cancel()

    @property
    def missing(self) -> int:
        """The number of learners that should be promoted to voters, given the cluster's present members.

        The goal is the largest odd number of voters that these members allow, up to `MOST_VOTERS`. The result is valid
        on every member, not only on the leader.
        """
        if not self._consensus.is_running:
            return 0
        voters = len(self._consensus.core.configuration.voters)
        possible = min(voters + len(self._candidates()), MOST_VOTERS)
        wanted = possible if possible % 2 else possible - 1
        return max(wanted - voters, 0)

    def why_no_vote(self, node_id: NodeId) -> str:
        """Return why a learner is not promoted although the cluster needs another voter, or "" if that is unknown.

        Every member can report that the learner's certificate does not allow it to vote. Only the leader can report
        other reasons, such as that the learner lags behind the log.
        """
        if not self._may_vote(node_id):
            return f"{node_id} has no certificate with the role voter"
        return self._reasons.get(node_id, "")

    def warnings(self) -> tuple[str, ...]:
        """Return warnings about the Raft members.

        There is one if the cluster has too few voters. On the leader, there is also one for each follower that answers
        heartbeats, but accepts no log entries.
        """
        consensus = self._consensus
        followers = consensus.status().followers if consensus.is_leader() else ()
        warnings = [describe_stall(follower.node_id, follower.stall) for follower in followers if follower.stall]
        if missing := self.missing:
            voters = len(consensus.core.configuration.voters)
            warnings.append(
                f"the cluster should have {voters + missing} voters, but has {voters}: `orbit-lite doctor` says why"
            )
        return tuple(warnings)

    def samples(self) -> list[Sample]:
        return [Sample("orbit_raft_voters_missing", float(self.missing))]

    def _candidates(self) -> list[NodeId]:
        """Return the learners that may become voters."""
        return sorted(filter(self._may_vote, self._consensus.core.configuration.learners))

    async def _run(self) -> None:
        while self._consensus.is_running:
            if self._consensus.is_leader() and self.missing:
                try:
                    await self._check_candidates()
                    await self._promote_ready()
                except OrbitError as error:  # a learner has left or fallen behind, or another node leads
                    _log.info("a learner does not vote yet: %s", error)
            else:
                self._reasons = {}
            await asyncio.sleep(_PAUSE)

    async def _check_candidates(self) -> None:
        """Find out for each learner that could become a voter whether anything prevents its promotion.

        All are checked before any is promoted: learners are promoted in pairs, and promoting only one of a pair would
        make the cluster less safe.
        """
        operations = Operations(self._consensus._running())
        candidates = self._candidates()
        reasons = await gather(*map(operations.why_no_vote, candidates))
        self._reasons = dict(zip(candidates, reasons, strict=True))

    async def _promote_ready(self) -> None:
        consensus = self._consensus
        while True:
            status = consensus.status()
            ready = [follower for follower in status.followers if self._reasons.get(follower.node_id) == ""]
            node_id = next_voter(len(status.configuration.voters), ready)
            if node_id is None:
                return
            await consensus.promote(node_id, timeout=_STEP)
            _log.info("node %s votes in cluster %s now", node_id, consensus.cluster_id)
