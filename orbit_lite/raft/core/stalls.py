"""When a follower is stalled: it answers heartbeats, but takes none of the entries that it lacks.

Heartbeats are small and have a connection of their own, so they pass where entries do not, as behind a tunnel that
loses large packets. They would keep a leader in office that can commit nothing.

A follower takes entries when it confirms some, when the search for its matching entry gets ahead, when it stores a
chunk of a snapshot, and while the transport sees their bytes arrive. So a thin link is no stall. A proxy may hide
that bytes arrive, so the wait also depends on the request's size; see `Patience`. Each MB adds about 11 s,
and a follower that may be working unseen gets five election timeouts instead of one.
"""

from __future__ import annotations

from orbit_lite.raft.core.progress import Progress, ProgressState
from orbit_lite.raft.core.state import Leadership, RaftState

#: Election timeouts for a follower that may be working unseen: its disk writes, or the transport reports no bytes.
_LONG_PATIENCE = 5


def note_movement(raft: RaftState, leadership: Leadership) -> None:
    """Record which followers are making progress, so that they do not count as stalled. Call this with each heartbeat.

    A stalled follower answers heartbeats, but accepts no entries. A follower is making progress if it has all entries
    that are ready to be sent, or if the transport reports that it is still receiving bytes.
    """
    for progress in leadership.progress.values():
        if progress.match_index >= leadership.released:
            progress.taken_at = raft.now
        elif raft.moved_at is not None:
            progress.taken_at = max(progress.taken_at, raft.moved_at(progress.node_id))


def note_commits(raft: RaftState) -> None:
    """After a resignation, count the bytes that any leader has committed since, which end the longer wait."""
    patience = raft.patience
    if patience.factor > 1:
        is_compacted = raft.counted_commit < raft.log.base_index
        size = patience.missing_bytes if is_compacted else raft.log.wire_bytes(raft.counted_commit, raft.commit)
        patience.note_success(size)
        raft.counted_commit = raft.commit


def can_be_replaced(raft: RaftState, leadership: Leadership) -> bool:
    """Return whether the other voters that answer are a majority without this leader.

    Otherwise a resignation cannot help: a successor would need this node's vote, which goes to no shorter log. It would
    only end the reads, which need a committed entry of the leader's term.
    """
    since = raft.now - raft.config.election_timeout_min  # a voter that has died during the wait must not count
    heard = sum(progress.last_contact > since for progress in leadership.voters)
    return 2 * heard > leadership.counts_itself + len(leadership.voters)


def stall_seconds(raft: RaftState, leadership: Leadership, progress: Progress) -> float:
    """Return for how many seconds a follower has accepted no entries if it is stalled, and otherwise 0.

    A follower is stalled if it answers heartbeats, but has accepted none of its missing entries for too long.
    """
    is_heard = raft.now - progress.last_contact < raft.config.election_timeout_max
    if is_heard and progress.last_contact >= _overdue_at(raft, leadership, progress):
        return raft.now - progress.taken_at
    return 0.0


def find_successor(raft: RaftState, leadership: Leadership) -> Progress | None:
    """Return the voter that should take over if this leader's heartbeats reach a majority, but its entries do not.

    That happens when a broken network link passes small messages but drops large ones. The successor is one of the
    *stalled* voters, which answer heartbeats but get no entries. A voter that does get the entries is not chosen,
    because it may be on the leader's side of that link, and would then have the same problem.

    Return None if entries reach a majority, if no voter is stalled, or if the others cannot elect a leader.
    """
    voters, own_vote = leadership.voters, leadership.counts_itself
    reached = own_vote + sum(raft.now < _overdue_at(raft, leadership, progress) for progress in voters)
    if 2 * reached > own_vote + len(voters):
        return None
    if not can_be_replaced(raft, leadership):
        return None
    stalled = [progress for progress in voters if stall_seconds(raft, leadership, progress)]
    return max(stalled, key=lambda progress: progress.match_index, default=None)


def _overdue_at(raft: RaftState, leadership: Leadership, progress: Progress) -> float:
    """Return the time after which a follower that has accepted no further entries counts as stalled."""
    is_unseen = raft.moved_at is None or progress.is_writing or progress.state is ProgressState.SNAPSHOT
    base = raft.config.election_timeout_max * (_LONG_PATIENCE if is_unseen else 1)
    return max(progress.taken_at, leadership.grace) + raft.patience.seconds(base, progress.request_bytes)
