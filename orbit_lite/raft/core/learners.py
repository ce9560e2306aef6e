"""When a learner's log is good enough for a vote (thesis 4.2.1).

A voter that is far behind delays every commit, and a voter without a configuration does not vote: if the leader failed
right after the change, the rest might be unable to elect another.

The learner cannot be asked to have every committed entry. Commits do not wait for it, so under steady writes it always
lacks the latest entries if its link or its disk is slower than the voters'. Its lag is therefore measured in time: a
learner keeps up if it has the entries that were committed an election timeout ago.
"""

from __future__ import annotations

from orbit_lite.model import NodeId
from orbit_lite.raft.core.progress import ProgressState
from orbit_lite.raft.core.state import Leadership, RaftState


def note_commit(raft: RaftState, leadership: Leadership) -> None:
    """Record the current commit index in the leader's history, and drop the items older than one election timeout.

    A learner counts as caught up only if it has the entries that were committed an election timeout ago. The history
    says which those are. Call this with each heartbeat while there are learners.
    """
    commits = leadership.recent_commits
    commits.append((raft.now, raft.commit))
    while commits[0][0] < raft.now - raft.config.election_timeout_min:
        commits.popleft()


def why_behind(raft: RaftState, leadership: Leadership, node_id: NodeId) -> str:
    """Return "" if the node is a learner that has caught up with the log. Otherwise return the reason why it is not."""
    progress = leadership.progress.get(node_id)
    if progress is None:
        return f"{node_id} is new here: add it as a learner first, and let it catch up"
    silence = raft.now - progress.last_contact
    if silence > raft.config.election_timeout_min:
        return f"{node_id} was not heard for {silence:.1f} s"
    if progress.state is not ProgressState.REPLICATE or progress.match_index < _needed_index(raft, leadership):
        return f"{node_id} has entries up to {progress.match_index} of {raft.commit}: let it catch up"
    return ""


def _needed_index(raft: RaftState, leadership: Leadership) -> int:
    """Return the index up to which a learner must have the log before it may vote.

    The index covers the entries that were committed an election timeout ago, the latest configuration, and everything
    that earlier leaders committed.
    """
    since = raft.now - raft.config.election_timeout_min
    committed = next((index for time, index in leadership.recent_commits if time >= since), raft.commit)
    return max(committed, raft.log.configuration_index, leadership.first_index)
