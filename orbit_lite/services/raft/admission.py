"""How a node becomes a member of the cluster, and how the cluster follows a member that has moved.

A node says who it is and where others can reach it (`orbit.lite.RaftMembership/Join`). The leader calls that address
back and changes nothing unless the same node answers there with the same store. So every new member can be reached, and
nobody can move a member by a claim alone.

A request does what it can in a few seconds and says whether anything is left to do. The node retries until nothing is
left, even if the leader changes meanwhile. Then the node is a learner; `Voters` decides who votes.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import NODE, NODE_OR_NONE, Form, quoted
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model import NodeId
from orbit_lite.raft import ChangeRefused, ClusterMismatch, NotLeader, RaftConsensus, WipedNode
from orbit_lite.raft.trust import check_founding, check_store, is_copy, store_name
from orbit_lite.rpc import ConnectionPool, Endpoint, current_call
from orbit_lite.services.callers import check_name
from orbit_lite.services.raft.links import CALL_BACK, ask_once, who_is_at
from orbit_lite.services.raft.transport import GrpcRaftTransport
from orbit_proto.orbit import lite

#: Limit on concurrent requests from one host, since each calls an address that anybody may have named. The limit is per
#: host, so that one host cannot keep others from joining.
_MOST_AT_ONCE = 8
#: Seconds for a change to be committed, and as many for a learner to catch up.
_STEP = 4.0
#: Seconds in which a node that an operator adds must catch up, and seconds between two attempts.
_PATIENCE, _PAUSE = 60.0, 0.1
#: Seconds that a whole request may take.
_REQUEST = CALL_BACK * 2 + _STEP * 2 + 1.0


@dataclass(frozen=True, slots=True)
class Claim:
    """What a node says about itself when it asks to join the cluster.

    Attributes:
        store: the id of the node's Raft store, with a suffix that changes each time the store is opened; see
            `store_name`.
        founding: the id that distinguishes the node's cluster from others with the same name; see `founding_id`.
        was_member: whether the node has been a member of the cluster before.
        address: where other nodes can reach the node.
    """

    cluster_id: str
    node_id: NodeId
    store: str
    founding: str
    was_member: bool
    address: str


@dataclass(frozen=True, slots=True)
class Verdict:
    """A member's answer to a request to join.

    Attributes:
        is_settled: whether the request is complete, so that the node need not ask again.
        waits: why the request is not complete yet.
        founding: the id that distinguishes the member's cluster from others with the same name; see `founding_id`.
        leader: the node to ask next, if the leader is known.
    """

    is_settled: bool = False
    waits: str = ""
    founding: str = ""
    leader: NodeId | None = None
    leader_address: str = ""


class _ClaimConverter(Converter[Claim, lite.JoinRequest]):
    node_id = Field(form=NODE)
    store = Field("store_id")
    address = Field(form=Form(str, lambda address: Endpoint.parse(address).url))


class _VerdictConverter(Converter[Verdict, lite.JoinResponse]):
    waits = Field(form=quoted(1000))
    leader = Field("leader_id", NODE_OR_NONE)


class JoinHandler:
    """Answers the requests of nodes that want to join the cluster.

    Every member answers such requests, but only the leader adds the new node to the cluster.
    """

    def __init__(self, consensus: RaftConsensus, transport: GrpcRaftTransport) -> None:
        self._consensus = consensus
        self._transport = transport
        self._busy: set[tuple[str, NodeId]] = set()  # by the caller's host
        self._adding: set[asyncio.Future[None]] = set()

    async def join(self, claim: Claim, *, host: str = "") -> Verdict:
        """Advance a node's request to join as far as is possible now.

        Args:
            host: the caller's host, for the limit on concurrent requests.

        Raises:
            ClusterMismatch, FoundedApart, WipedNode: the node can never join, and must give up.
        """
        consensus = self._consensus
        if claim.store == store_name(consensus.store.store_id, consensus.store.life):
            return self._verdict(waits="this is the node itself")
        self._check(claim)
        request = host, claim.node_id
        if request in self._busy or sum(other == host for other, _ in self._busy) >= _MOST_AT_ONCE:
            return self._verdict(waits=f"{consensus.node_id} is busy with an earlier request")
        self._busy.add(request)
        try:
            if not consensus.core.configuration.members:
                return self._verdict(
                    waits=f"{consensus.node_id} has not joined a cluster itself; --new-cluster founds one"
                )
            if consensus.is_leader():
                return await self._let_in(claim)
            return await self._redirect(claim)
        except (ClusterMismatch, WipedNode):
            raise
        except OrbitError as error:  # no majority, another change under way, a new leader: the node should ask again
            return self._verdict(waits=error.message)
        finally:
            self._busy.discard(request)

    async def add(self, node_id: NodeId, address: str, *, learner: bool = False) -> None:
        """Add a node to the cluster at an operator's request, after checking that the node answers at `address`.

        Adding the same node again has no effect. Raises NotLeader, ChangeRefused, ClusterMismatch, WipedNode.
        """
        consensus, address = self._consensus, Endpoint.parse(address).url
        if not consensus.is_leader():
            leader = consensus.get_leader()
            advice = "" if leader is None else f": ask the leader, {leader}"
            raise NotLeader(f"{consensus.node_id} is not the leader{advice}", leader=leader)
        try:
            theirs = await who_is_at(self._transport.pool, address)
        except OrbitError as error:
            raise ChangeRefused(
                f"{node_id} does not answer at {address}, nothing was changed: {error.message}"
            ) from error
        name = NodeId.parse(theirs.node_id)
        claim = Claim(theirs.cluster_id, name, theirs.store, theirs.founding, was_member=False, address=address)
        if claim.node_id != node_id:
            raise ChangeRefused(f"{claim.node_id} answers at {address}, not {node_id}: nothing was changed")
        self._check(claim)
        adding = future_of(self._add(claim, learner=learner))
        self._adding.add(adding)
        adding.add_done_callback(self._adding.discard)
        await asyncio.shield(adding)  # outlives its caller, so that no silent member is left behind

    async def _add(self, claim: Claim, *, learner: bool) -> None:
        consensus, node_id = self._consensus, claim.node_id
        was_member = consensus.core.configuration.member(node_id) is not None
        began = asyncio.get_running_loop().time()
        while True:
            try:
                await self._let_in(claim)
                if not learner and node_id not in consensus.core.configuration.voters:
                    await consensus.promote(node_id, timeout=_STEP)
                return
            except ChangeRefused:  # it has not caught up yet, or another change is under way
                waited = asyncio.get_running_loop().time() - began
                if waited > _PATIENCE:
                    raise
            if not was_member and self._is_silent(node_id):
                await consensus.remove_node(node_id, timeout=_STEP)
                raise ChangeRefused(
                    f"{node_id} takes nothing from this cluster, and was not added: start it with --join and the "
                    "address of a member"
                )
            await asyncio.sleep(_PAUSE)

    def _is_silent(self, node_id: NodeId) -> bool:
        """Return whether a learner has confirmed no log entry, and does not answer heartbeats either.

        Missing entries alone prove nothing, because a learner's first entries may take long to arrive.
        """
        return any(
            follower.node_id == node_id and not follower.match_index and follower.silence >= _STEP
            for follower in self._consensus.status().followers
        )

    # ------------------------------------------------------------ the leader

    async def _let_in(self, claim: Claim) -> Verdict:
        consensus, node_id = self._consensus, claim.node_id
        member = consensus.core.configuration.member(node_id)
        if member is not None:
            check_store(node_id, claim.store, consensus.store.peers().get(node_id), None)
        elif claim.was_member:
            raise ClusterMismatch(
                f"{node_id} was removed from this cluster: to take it back, start it with an empty data "
                "directory and --join HOST:PORT"
            )
        if member is None or member.address != claim.address:
            await self._prove(claim, "" if member is None else member.address)
            if member is None:
                await consensus.add_node(node_id, claim.address, learner=True, timeout=_STEP)
            else:
                await consensus.move_node(node_id, claim.address, timeout=_STEP)
            await consensus.remember_peer(node_id, claim.store)
        elif consensus.core.is_changing:  # it may be this node's entry, which the next leader may drop
            return self._verdict(waits="the last change of the members is not committed yet")
        return self._verdict(is_settled=True)

    # ------------------------------------------------------------ other members

    async def _redirect(self, claim: Claim) -> Verdict:
        """Answer a request to join when this node is not the leader. Usually the answer only names the leader.

        There are two special cases:

        - No leader is known, and the caller is a member whose address has changed. This node then checks the new
          address and starts using it, because the cluster may need the caller's vote to elect a leader.
        - The caller is the leader itself, and has a new address. The leader wants another member to check that address
          before announcing it. This node confirms the request if it can reach the leader there.
        """
        verdict = self._verdict()
        if verdict.leader == claim.node_id:
            check_store(claim.node_id, claim.store, self._consensus.store.peers().get(claim.node_id), None)
            await self._prove(claim, "")
            return self._verdict(is_settled=True)
        if verdict.leader_address:
            return verdict
        node_id, former = claim.node_id, self._transport.addresses().get(claim.node_id, "")
        remembered = self._consensus.store.peers().get(node_id)
        if remembered is not None and former != claim.address:
            check_store(node_id, claim.store, remembered, None)
            await self._prove(claim, former)
            await self._transport.update_node_address(node_id, claim.address)
        return self._verdict(waits=f"{self._consensus.node_id} knows of no leader: no majority of the cluster is there")

    # ------------------------------------------------------------ who is asking

    def _check(self, claim: Claim) -> None:
        consensus = self._consensus
        if claim.cluster_id != consensus.cluster_id:
            raise ClusterMismatch(f"this is cluster {consensus.cluster_id!r}, not {quote(claim.cluster_id)!r}")
        if claim.node_id == consensus.node_id:
            raise ClusterMismatch(f"another node is called {claim.node_id}: choose another --node-id")
        check_founding(claim.node_id, claim.founding, consensus.founding)

    async def _prove(self, claim: Claim, former: str) -> None:
        """Call a joining node back, to check that it answers at the address that it claims.

        Args:
            former: the node's earlier address, or "".

        Raises:
            ClusterMismatch: another node answers.
            ChangeRefused: no node answers, or the node lacks a state machine that the cluster uses. Also if another
                process still answers at `former` with the same store, since one of the two is then a copy.
        """
        try:
            found = await who_is_at(self._transport.pool, claim.address)
        except OrbitError as error:
            reason = (
                f"{self._consensus.node_id} cannot reach {claim.node_id} at {claim.address}, see --advertise: {error}"
            )
            raise ChangeRefused(reason) from error
        if (found.cluster_id, found.node_id, found.store) != (claim.cluster_id, str(claim.node_id), claim.store):
            raise ClusterMismatch(
                f"{quote(found.node_id)} answers at {claim.address}, not {claim.node_id}: say with --advertise at "
                "which address other nodes reach this one"
            )
        if missing := self._consensus.machines_in_use - found.kinds:
            raise ChangeRefused(
                f"{claim.node_id} has no state machine {min(missing)!r}: run the program that has it, "
                "without a compatible_with that holds it back"
            )
        if not former:
            return
        try:
            other = await who_is_at(self._transport.pool, former)
        except OrbitError:
            return
        if other.node_id == found.node_id and is_copy(other.store, found.store):
            raise ChangeRefused(
                f"{claim.node_id} still runs at {former}, with a copy of the same store: stop one of them"
            )

    # ------------------------------------------------------------ answers

    def _verdict(self, *, is_settled: bool = False, waits: str = "") -> Verdict:
        consensus = self._consensus
        leader, address = consensus.get_leader(), ""
        if leader is not None:
            member = consensus.core.configuration.member(leader)
            address = self._transport.addresses().get(leader, "") or (member.address if member is not None else "")
        return Verdict(is_settled, waits, consensus.founding, leader, address)


class AdmissionService(lite.RaftMembershipBase):
    """The gRPC service that receives nodes' requests to join the cluster, and passes them to a `JoinHandler`."""

    def __init__(self, admission: JoinHandler) -> None:
        self._admission = admission

    async def join(self, join_request: lite.JoinRequest) -> lite.JoinResponse:
        claim = _ClaimConverter.from_proto(join_request)
        check_name(claim.node_id)
        call = current_call()
        verdict = await self._admission.join(claim, host=(call.peer.host if call is not None else None) or "")
        return _VerdictConverter.to_proto(verdict)


async def ask_to_join(pool: ConnectionPool, contact: str, claim: Claim) -> Verdict:
    """Send one request to join to the node at the address `contact`, and return its answer.

    Raises:
        OrbitError: its code is FAILED_PRECONDITION if this node is refused permanently, and the message says why.
    """
    request = _ClaimConverter.to_proto(claim)
    path = "/orbit.lite.RaftMembership/Join"
    answer = await ask_once(pool, contact, path, request, lite.JoinResponse, timeout=_REQUEST)
    return _VerdictConverter.from_proto(answer)
