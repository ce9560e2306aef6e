"""The rules on terms when leaders hand over to voters that would rather not lead.

Such a voter refuses a TimeoutNow of its own term, so that the leader asks another voter without delay. A leader that
stops, and has found no other successor, insists with a TimeoutNow of the next term. The voter has no leader in that
term, so it campaigns. That is safe: any node may raise the term, and the leader's first TimeoutNow has ended its lease.
"""

from __future__ import annotations

from orbit_lite.model import NodeId
from orbit_lite.raft.core.errors import TransferFailed
from orbit_lite.raft.core.messages import Outgoing, TimeoutNowRequest
from orbit_lite.raft.core.state import RaftState


def check_may_take_over(raft: RaftState, request: TimeoutNowRequest) -> None:
    """Raise TransferFailed if this node refuses a TimeoutNow. The driver then must not pass the request on."""
    if request.term <= raft.term and (raft.is_draining or raft.lets_others_lead):
        raise TransferFailed(f"{raft.node_id} {'drains' if raft.is_draining else 'lets others lead for now'}")


def insistence(raft: RaftState, voter: NodeId) -> Outgoing | None:
    """Return the request that makes a draining voter campaign, for the driver to send.

    Return None if this node does not lead, still has its lease, or is handing over.
    """
    leadership = raft.leadership
    if leadership is None or leadership.has_lease or leadership.transfer is not None:
        return None
    return Outgoing(voter, TimeoutNowRequest(raft.term + 1, raft.node_id))


def has_no_successor(raft: RaftState, now: float) -> bool:
    """Return whether this node leads, and the others cannot have elected a successor by `now`.

    They wait for the shortest election timeout after the last heartbeat, unless the leader has asked one to take over.
    The hand-over of a draining leader does not count, because its stop has begun with the drain.
    """
    leadership = raft.leadership
    if leadership is None:
        return False
    if not leadership.voters:
        return True
    is_confirmed = now - leadership.rounds.began < raft.config.election_timeout_min
    return is_confirmed and (leadership.has_lease or raft.is_draining)
