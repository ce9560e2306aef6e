"""Joins a node to its cluster at each start: sends its name and address to the leader until the leader confirms them.

This way a new node becomes a member, and a member that comes back at another address is found again. A node that must
wait says why, in the log and in `orbit-lite raft status`. A node that is refused permanently leaves consensus.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import ClusterError, OrbitError, Status
from orbit_lite.raft import JoinRefused, RaftConsensus
from orbit_lite.raft.trust import store_name
from orbit_lite.services.raft.admission import Claim, Verdict, ask_to_join
from orbit_lite.services.raft.links import who_is_at
from orbit_lite.services.raft.transport import GrpcRaftTransport

_log = logging.getLogger("orbit_lite.node")

#: The pause between two attempts.
_PAUSE = Backoff(0.1, 5.0)
#: Attempts after which we warn with the reason for the wait: a cluster that starts has no leader at first.
_PATIENCE = 8
#: Seconds between two looks at the log.
_POLL = 0.02


@dataclass(eq=False, repr=False)
class Joining:
    """Keeps asking other nodes to let this node join the cluster, until the leader confirms its name and address.

    Attributes:
        contacts: the addresses of nodes to ask. The members in this node's Raft store are asked, too.
        settled: called in a thread once this node is a member.
        founding: the cluster's founding id, as another node has reported it. This id distinguishes the cluster from
            other clusters with the same name.
        on_founding: called whenever `founding` has changed.
    """

    consensus: RaftConsensus
    transport: GrpcRaftTransport
    contacts: Sequence[str]
    settled: Callable[[], None]
    #: The founding id of the cluster that admits this node. Copying the log, which has it too, can take minutes.
    founding: str = ""
    on_founding: Callable[[], None] = lambda: None
    _was_member: bool = False
    _tasks: Tasks = field(default_factory=Tasks)

    def start(self, address: str, *, was_member: bool) -> None:
        """Start asking to join, in the background. Call it once other nodes can reach this node at `address`.

        Args:
            was_member: whether this node has been a member of the cluster before.
        """
        self._was_member = was_member
        self.consensus.waits = "it has just begun to ask"
        self._tasks.spawn(self._run(address), "join")

    async def close(self) -> None:
        """Cancel the background task that asks to join the cluster."""
        await self._tasks.cancel()

    async def _run(self, address: str) -> None:
        consensus, tries = self.consensus, 0
        while consensus._waits_for_founders:  # noqa: ASYNC110  # there may be no cluster to join yet
            await asyncio.sleep(_POLL)
        while consensus.is_running:
            try:
                reason = await self._try(address)
            except JoinRefused as error:
                consensus.fail(error)
                return
            if not reason:
                try:
                    await asyncio.to_thread(self.settled)
                except OrbitError as error:  # a full disk, say: without the note, a removed node would join again
                    reason = f"it cannot note that it is a member: {error}"
                else:
                    _log.info("node %s is a member of cluster %s", consensus.node_id, consensus.cluster_id)
                    await self._await_own_entry()
                    return
            tries += 1
            if tries == _PATIENCE or (tries > _PATIENCE and reason != consensus.waits):
                _log.warning("node %s waits for its cluster: %s", consensus.node_id, reason)
            consensus.waits = reason
            await asyncio.sleep(_PAUSE.after(tries, random.random()))

    async def _await_own_entry(self) -> None:
        """Wait until the Raft configuration in this node's log lists the node as a member.

        Until then, the log looks as if the node had been removed from the cluster.
        """
        consensus = self.consensus
        while consensus.is_running and consensus.core.configuration.member(consensus.node_id) is None:
            consensus.waits = "it does not have the log yet"
            await asyncio.sleep(_POLL)
        consensus.waits = ""

    async def _try(self, address: str) -> str:
        """Make one attempt to join the cluster as the member at `address`, which is this node's own address.

        Return "" if the join is confirmed, or else the reason why it is not. Raises JoinRefused.
        """
        consensus = self.consensus
        store = store_name(consensus.store.store_id, consensus.store.life)
        claim = Claim(consensus.cluster_id, consensus.node_id, store, consensus.founding, self._was_member, address)
        if not consensus.is_leader():
            return await self._ask_all(claim, as_leader=False)
        member = consensus.core.configuration.member(consensus.node_id)
        if member is not None and member.address == address:
            return "the last change of the members is not committed yet" if consensus.core.is_changing else ""
        if len(consensus.get_cluster_nodes()) > 1 and (reason := await self._ask_all(claim, as_leader=True)):
            return reason  # no other node has reached this one at its new address
        try:
            await consensus.move_node(consensus.node_id, address, timeout=_PAUSE.longest)
        except OrbitError as error:  # another change is under way, or this node no longer leads
            return error.message
        return ""

    async def _ask_all(self, claim: Claim, *, as_leader: bool) -> str:
        """Ask other nodes (contacts) in turn to let this node join, until one confirms. The leader is asked first.

        A contact may believe that this node is the leader. Such a contact only checks this node's address, and expects
        this node to record the address in the log. But only a real leader can append to the log. So the confirmation of
        such a contact counts only if `as_leader` is true.

        Args:
            as_leader: whether this node really is the leader.

        Returns:
            "" if the request is confirmed, or else the reasons why it is not.

        Raises:
            JoinRefused: a contact has refused this node, and no other contact could still let it in. One refusal alone
                is not enough, because it may come from a contact that is not a member.
        """
        reasons: dict[str, str] = {}
        refusal: JoinRefused | None = None
        is_awaited = False
        done = {claim.address}
        waiting = deque(self._addresses())
        while waiting:
            contact = waiting.popleft()
            if contact in done:
                continue
            done.add(contact)
            try:
                verdict = await self._ask(contact, claim)
            except JoinRefused as error:
                refusal = refusal or error
                continue
            except OrbitError as error:
                reasons[contact] = _reason(error, is_newcomer=self._is_newcomer)
                continue
            if verdict is None:
                continue
            if verdict.founding and verdict.founding != self.founding:
                self.founding = verdict.founding
                self.on_founding()
            if verdict.is_settled:
                is_valid = as_leader or verdict.leader != claim.node_id
                return "" if is_valid else f"{contact} takes this node for the leader"
            reasons[contact] = verdict.waits
            is_awaited = is_awaited or bool(verdict.waits)
            if verdict.leader is not None and verdict.leader_address:
                # A new node cannot learn the leader's address otherwise before it has the log.
                if verdict.leader not in self.transport.addresses():
                    await self.transport.update_node_address(verdict.leader, verdict.leader_address)
                waiting.appendleft(verdict.leader_address)
        if refusal is None and not reasons and self._is_newcomer:
            refusal = JoinRefused(
                f"{claim.node_id} cannot join itself: name another node, or found a cluster with --new-cluster"
            )
        hopes = [f"{contact}: {reason}" for contact, reason in reasons.items() if reason]
        # A member can wait for silent nodes, since it knows them. A new node knows only their addresses.
        if refusal is not None and not is_awaited and (self._is_newcomer or not hopes):
            raise refusal
        return "; ".join(hopes) or "no other node is known"

    async def _ask(self, contact: str, claim: Claim) -> Verdict | None:
        """Ask the node at the address `contact` to let this node join the cluster, and return its answer.

        Return None if the contact turns out to be this node itself. Raises JoinRefused if the contact refuses this node
        permanently, and another OrbitError if the request fails.
        """
        try:
            if self._is_newcomer:  # it knows no node yet, and would refuse the leader that adds it
                said = await who_is_at(self.transport.pool, contact)
                if said.store == claim.store:
                    return None
                self.consensus.peers.believe(said)
            return await ask_to_join(self.transport.pool, contact, claim)
        except OrbitError as error:
            if error.code is not Status.FAILED_PRECONDITION:
                raise
            reason = error.message.removeprefix(ClusterError.prefix)
            raise JoinRefused(f"{contact} refuses this node: {reason}") from error

    @property
    def _is_newcomer(self) -> bool:
        return not self.consensus.core.configuration.members

    def _addresses(self) -> list[str]:
        """Return the addresses to which this node may send its request to join, with the leader's address first."""
        consensus, known = self.consensus, self.transport.addresses()
        leader = consensus.get_leader()
        members = [member.address for member in consensus.core.configuration.members]
        contacts = (known.get(leader, "") if leader else "", *self.contacts, *members, *known.values())
        return [contact for contact in contacts if contact]


def _reason(error: OrbitError, *, is_newcomer: bool) -> str:
    """Return the text that explains why a contact did not answer a request to join.

    If the contact lacks the service for joining, the text may advise starting the contact with `--new-cluster`. It does
    so only if this node is a newcomer, which has never been a member. If this node already has a cluster, following
    that advice would split the cluster.
    """
    if error.code is not Status.UNIMPLEMENTED:
        return error.message
    if is_newcomer:
        return "this node takes no part in consensus; start it with --new-cluster, or ask another one"
    return "it admits no nodes: it takes no part in consensus"
