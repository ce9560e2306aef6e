"""Lets a node trust members that its own configuration does not name yet, because known members vouch for them.

A follower that was cut off may have a configuration without the current leader, and a joining node has none at all.
Both ask the nodes that they know for the members, and trust the answers until they have the configuration itself.
Strangers cannot make a node ask often, and a question names nobody, so strangers cannot keep a member out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from orbit_lite.errors import ParseError, quote
from orbit_lite.model import NodeId
from orbit_lite.raft.core.errors import ClusterMismatch, WipedNode
from orbit_lite.raft.trust import Introduction, check_founding, check_peer, check_store

#: Seconds from the end of one round of questions to the start of the next.
_PAUSE = 1.0

#: Most members to trust at a time.
_MOST = 1000


class Vouching:
    """Tracks the nodes for which other members *vouch*, by listing them as members of the cluster.

    This node's own configuration may be out of date, so it asks the nodes that it knows for their lists of members.
    This class does no I/O, but limits how often the node asks.

    Call `begin` first. If it returns True, ask the known nodes, and then call `end`, even if none has answered.
    """

    __slots__ = ("_answers", "_cluster_id", "_is_asking", "_next", "_stores", "has_asked")

    def __init__(self, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        self._stores: dict[NodeId, str] = {}
        self._answers: list[Introduction] = []  # from which `_stores` was taken
        self._is_asking = False
        self._next = float("-inf")
        #: Whether a round of questions has ended: nodes that are still unknown are strangers.
        self.has_asked = False

    def counts(self, node_id: NodeId, store: str) -> bool:
        """Return whether another member has reported `node_id` in its list of the cluster's members.

        Raises WipedNode if that list names another log store for the node than `store`.
        """
        if (known := self._stores.get(node_id)) is None:
            return False
        check_store(node_id, store, known or None, "sender")
        return True

    def store_of(self, node_id: NodeId) -> str:
        """Return the name of a node's log store, as another member has reported it in its list of members.

        Return "" if no member has reported the node's store.
        """
        return self._stores.get(node_id, "")

    def limit_of(self, node_id: NodeId) -> int:
        """Return the `max_sessions` of a node that lists `node_id` as a member, or 0 if no such node names a limit.

        The member's own answer counts first. Next come the nodes that know its store: any other node may be of another
        cluster with the same names.
        """
        name = str(node_id)
        answers = [said for said in self._answers if said.max_sessions and name in said.members]
        if not answers:
            return 0
        return max(answers, key=lambda said: (said.node_id == name, bool(said.members[name]))).max_sessions

    def begin(self, now: float) -> bool:
        """Begin a round of asking known nodes for their member lists, and return True.

        Return False if a round is under way or has just ended.
        """
        if self._is_asking or now < self._next:
            return False
        self._is_asking = True
        return True

    def end(self, answers: Iterable[Introduction], known: Mapping[NodeId, str], founding: str, now: float) -> None:
        """Finish asking the known nodes for their lists of members, and trust the members that they list from now on.

        An answer is ignored if it is malformed, if it comes from another cluster, or if its sender has lost its log
        store.

        Args:
            known: the name of the log store that this node remembers for each member.
            founding: the `founding_id` of this node's cluster.
        """
        self._is_asking = False
        self._next = now + _PAUSE
        self.has_asked = True
        found: dict[NodeId, str] = {}
        removals: dict[NodeId, int] = {}
        accepted: list[Introduction] = []
        for said in answers:
            try:
                node_id = NodeId.parse(said.node_id)
                check_peer(said, self._cluster_id, node_id, known.get(node_id))
                check_founding(node_id, said.founding, founding)
                members = {NodeId.parse(name): store for name, store in said.members.items()}
            except (ParseError, ClusterMismatch, WipedNode):
                continue  # it cannot vouch for anybody
            accepted.append(said)
            for member, store in members.items():
                if len(found) >= _MOST and member not in found:
                    continue
                removal = said.removals.get(str(member), 0)
                latest = removals.get(member, -1)
                # A node that has missed a removal lists the store of the removed member.
                if removal > latest or (removal == latest and not found[member]):
                    found[member] = store
                    removals[member] = removal
        if found:
            self._stores = found
            self._answers = accepted

    def is_replaced_by(self, members: Iterable[NodeId]) -> None:
        """Forget what other nodes have reported about `members`.

        Call this once this node's own Raft configuration lists these members, or has removed them.
        """
        for member in members:
            self._stores.pop(member, None)

    def refusal(self, node_id: NodeId, receiver: NodeId, *, knows_leader: bool = False) -> ClusterMismatch:
        """Return the error with which to refuse a calling node that no known member lists as a member.

        Args:
            node_id: the calling node.
            receiver: this node.
            knows_leader: whether this node is the leader or follows a leader. Its list of members is then up to date,
                so the message does not advise restarting this node with `--join`.
        """
        reason = f"{quote(str(node_id))} is no member of the cluster that {receiver} knows"
        if not self.has_asked:
            return ClusterMismatch(f"{reason}; asking its members, try again", retryable=True)
        if knows_leader:
            return ClusterMismatch(f"{reason}, and nobody vouches for it: it was removed, or never added. Stop it")
        return ClusterMismatch(
            f"{reason}, and nobody vouches for it. If it is one, restart {receiver} with --join and the address of a "
            "present member"
        )
