"""The other nodes: their addresses, their stores, and which of them this node trusts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import count
from typing import Any

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import NodeNotFound, OrbitError, ParseError
from orbit_lite.model import LiteKind, NodeId
from orbit_lite.raft.core.errors import (
    ChangeRefused,
    ClusterMismatch,
    FoundedApart,
    MachineMissing,
    NotLeader,
    ProposalDropped,
    WipedNode,
)
from orbit_lite.raft.core.messages import Configuration
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.core.quorum import is_majority
from orbit_lite.raft.members.addresses import check_host_name, host_and_port, override_address
from orbit_lite.raft.members.removals import Removals
from orbit_lite.raft.members.session_limit import LimitAdoption, LimitComparison, saved_limit
from orbit_lite.raft.members.voter_stores import VoterStores
from orbit_lite.raft.members.vouching import Vouching
from orbit_lite.raft.ports import AskingTransport, DialingTransport, LiteRaftTransport, LogStore, RaftTransport
from orbit_lite.raft.trust import Introduction, check_founding, check_peer, is_news, store_name, without_future

_log = logging.getLogger("orbit_lite.raft")

#: Delays between the rounds in which a node asks for the addresses or the removals that it lacks.
_SEARCH = Backoff(0.2, 30.0)


@dataclass(eq=False, repr=False)
class Peers:
    """Keeps track of the other nodes of a Raft cluster, and decides which calling nodes to trust.

    It passes the members' addresses to the transport. It also remembers which log store each member has, in order to
    notice a member that has lost its data.
    """

    core: RaftCore
    cluster_id: str
    transport: RaftTransport
    store: LogStore
    _: KW_ONLY
    in_thread: Callable[[Callable[[], Any]], Coroutine[Any, Any, Any]]  # runs a function in the store's thread
    spawn: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]
    on_limit: Callable[[int], None]  # called with the cluster's `max_sessions`; see `LimitAdoption`
    kinds: frozenset[str] = frozenset(LiteKind)  # the kinds of entries that this node can apply
    on_left: Callable[[], None] = lambda: None  # called whenever `review_removal` finds that `has_left`

    def __post_init__(self) -> None:
        self._node_id = self.core.node_id
        self._lite = self.transport if isinstance(self.transport, LiteRaftTransport) else None
        self._asking = self.transport if isinstance(self.transport, AskingTransport) else None
        self._configuration: Configuration | None = None
        self._vouching = Vouching(self.cluster_id)
        self.removals = Removals(self.core, self.store, self.in_thread, self._learn_stores)
        self.limits = LimitComparison(self.core, self.store)
        #: None if the transport cannot ask for a leader's limit.
        self.adoption: LimitAdoption | None = None
        self._voter_stores: VoterStores | None = None
        if self._asking is not None:
            self.adoption = LimitAdoption(
                self.core,
                self.store,
                ask=partial(self._ask_for_limit, self._asking),
                on_limit=self.on_limit,
                in_thread=self.in_thread,
                spawn=self.spawn,
            )
            self._voter_stores = VoterStores(
                self.core,
                self._asking,
                self.store,
                self.removals,
                check_identity=self._check_identity,
                in_thread=self.in_thread,
                spawn=self.spawn,
            )
        self._search: asyncio.Task[None] | None = None
        self._meetings: dict[NodeId, asyncio.Task[OrbitError | None]] = {}
        self._surveys: dict[str, asyncio.Task[OrbitError | None]] = {}  # by kind, for the current members
        self._was_member = self.core.is_member(self._node_id)
        self._answers: Sequence[Introduction] = ()  # from the last round of `ask_around`
        self._is_removal_logged = False
        self._logged_waits: set[tuple[str, NodeId]] = set()  # a kind, and a member that its first command waits for
        #: By kind, the member whose answer `check_kind` waits for, or has last waited for.
        self.surveyed: dict[str, NodeId] = {}
        self._reported_commit = 0

    # ------------------------------------------------------------ addresses

    async def locate(self, node_id: NodeId, address: str) -> None:
        """Pass another node's address to the transport. Do nothing unless it is a `LiteRaftTransport`."""
        if address and node_id != self._node_id and self._lite is not None:
            await self._lite.update_node_address(node_id, address)

    def check_address(self, address: str) -> None:
        """Raise ChangeRefused if the transport knows that an address cannot exist, so that it stays out of the log."""
        try:
            check_host_name(self.transport, address)
        except ParseError as error:
            raise ChangeRefused(error.message) from error

    async def expect(self, node_id: NodeId, address: str) -> None:
        """Prepare for adding a node, so that not even the first request goes to a removed process of the same name."""
        await self.in_thread(self.store.peers)  # waits until the removed process's store is forgotten
        if isinstance(self.transport, DialingTransport) and not self.core.is_member(node_id):
            address = address or self.transport.addresses().get(node_id, "")
            await self.transport.update_node_address(node_id, "")  # closes the connections, even to the same address
            await self.transport.update_node_address(node_id, address)

    def follow(self, configuration: Configuration) -> None:
        """Adapt to a new leader or configuration, mainly by passing the members' changed addresses to the transport."""
        self._learn_stores()
        before, self._configuration = self._configuration, configuration
        if configuration is before:
            return
        self._surveys.clear()
        self._was_member = self._was_member or self.core.is_member(self._node_id)
        leader = self.core.leader
        if leader is not None and leader not in self.store.peers() and (store := self._vouching.store_of(leader)):
            # `admit` has checked it. `meet` would ask at the leader's address, and fail for good if that changes first.
            self.spawn(self.remember(leader, store))
        old = {member.node_id: member.address for member in before.members} if before is not None else {}
        self._vouching.is_replaced_by([*old, *configuration.voters, *configuration.learners])
        for member in configuration.members:
            if member.address != old.get(member.node_id):
                self.spawn(self._take_address(member.node_id, member.address, old.get(member.node_id, "")))
        if self._asking is not None and self._unlocated() and (self._search is None or self._search.done()):
            self._search = self.spawn(self._search_addresses(self._asking))

    async def _take_address(self, node_id: NodeId, address: str, former: str) -> None:
        """Pass a member's address from the log to the transport. `former` is the log's previous address, or ""."""

        def is_current() -> bool:
            member = self.core.configuration.member(node_id)
            return member is not None and member.address == address

        async def may_dial(given: str) -> bool:
            await self._ask_for_removals()
            if node_id in await self.in_thread(self.store.peers):  # in the thread, where a removal may be waiting
                return True
            if node_id in self.core.configuration.voters:
                return True
            return not self.removals.index_of(node_id) and host_and_port(given) == host_and_port(former)

        def check(said: Introduction) -> None:
            self._check_identity(node_id, said)
            reported = said.removals.get(str(node_id), 0)
            if node_id not in self.store.peers() and reported < self.removals.index_of(node_id):
                raise ClusterMismatch(f"{node_id} may be the removed member of that name")

        if address and node_id != self._node_id and isinstance(self.transport, DialingTransport):
            await override_address(
                self.transport, node_id, address, check=check, is_current=is_current, may_dial=may_dial
            )
        else:
            await self.locate(node_id, address)

    def unlisted(self) -> dict[NodeId, str]:
        """Return the addresses of the other members for which the Raft configuration records no address.

        The founders of a cluster usually have none there. The addresses in the result come from the transport. An
        address is "" if the transport does not know it either.
        """
        addresses = getattr(self.transport, "addresses", None)
        if not callable(addresses):
            return {}
        known = addresses()
        unlisted = (member.node_id for member in self.core.configuration.members if not member.address)
        return {node_id: known.get(node_id, "") for node_id in unlisted if node_id != self._node_id}

    def _unlocated(self) -> list[NodeId]:
        return [node_id for node_id, address in self.unlisted().items() if not address]

    async def _search_addresses(self, transport: AskingTransport) -> None:
        """Keep asking the known nodes for the members' addresses that this node lacks, until it has them all.

        An address that is known already is never replaced. A reported address is not trusted by itself: the node that
        answers there must still identify itself as that member.
        """
        for rounds in count(1):
            for said in await transport.ask_around():
                if self._is_of_cluster(said):
                    for node_id in self._unlocated():
                        await self.locate(node_id, said.addresses.get(str(node_id), ""))
            if not self._unlocated():
                return
            await asyncio.sleep(_SEARCH.after(rounds, 0.5))

    # ------------------------------------------------------------ which nodes to trust

    def introduction(self) -> Introduction:
        """Return the description of this node that peers get when they ask who it is."""
        removals = self.removals.of_members()  # first, so that no store is from before its name's removal
        core, stores = self.core, self.store.peers()
        mine = store_name(self.store.store_id, self.store.life)
        members = {str(member.node_id): stores.get(member.node_id, "") for member in core.configuration.members}
        if (name := str(self._node_id)) in members:
            members[name] = mine
        position = core.term, core.log.durable
        addresses = {str(node_id): address for node_id, address in self.unlisted().items() if address}
        founding = core.configuration.founding
        return Introduction(
            self.cluster_id,
            name,
            mine,
            founding,
            position,
            members,
            self.kinds,
            addresses=addresses,
            removals=removals,
            max_sessions=saved_limit(self.store) if core.last_index else 0,
        )

    def admit(self, node_id: NodeId, store: str) -> None:
        """Check that a calling node is a member, according to this node's configuration or to another member's.

        If it is not, raise ClusterMismatch. Also start asking the known nodes for their lists of members, in case this
        node's information is out of date.
        """
        try:
            if self.core.is_member(node_id) or self._vouching.counts(node_id, store):
                return
        except WipedNode:
            self.ask_around()  # the member may have been replaced since the last round
            raise
        refusal = self._vouching.refusal(node_id, self._node_id, knows_leader=self.core.leader is not None)
        self.ask_around()
        raise refusal

    def is_removed(self) -> bool:
        """Return whether this node was removed from the cluster, according to its own log or to a peer.

        After a restart, a transport that cannot ask peers may not tell. Calls then time out with a retryable NotLeader.
        """
        core = self.core
        if not self._was_member:
            return False
        if not core.is_member(self._node_id):
            return True
        if self._asking is None:
            return False
        if core.configuration.member(self._node_id) is None and self._is_removal_confirmed(self._asking):
            return True
        # A node that was away during its removal never gets that entry.
        for member in core.configuration.members:
            said = self._asking.heard_from(member.node_id)
            if said is None or said.position is None or not said.members:
                continue
            term, index = said.position
            if term >= core.log.last_term and index > core.last_index and str(self._node_id) not in said.members:
                return True
        return False

    def note_commit(self, index: int) -> None:
        """Note the commit index that a leader has sent with its entries."""
        self._reported_commit = max(self._reported_commit, index)

    def has_left(self) -> bool:
        """Return whether this node was removed, and will learn of no further commits."""
        core = self.core
        if core.leader is None:
            return self.is_removed()
        # A node that was added again replays its earlier removal, but its leader has reported later commits by then.
        return self._was_member and not core.is_member(self._node_id) and core.commit >= self._reported_commit

    def _is_removal_confirmed(self, transport: AskingTransport) -> bool:
        """Return whether a majority of the remaining voters reports having the log entry that removes this node.

        If so, the removal is committed. This node may not know that from its own store, because the commit index is
        saved with a delay, and a restart can lose it.
        """
        configuration, index = self.core.configuration, self.core.log.configuration_index
        confirming = {
            said.node_id
            for said in (*self._answers, *map(transport.heard_from, configuration.voters))
            if said is not None
            and self._is_of_cluster(said)
            and said.position is not None
            and said.position[1] >= index
            and str(self._node_id) not in said.members
        }
        return is_majority(configuration.voters, {voter for voter in configuration.voters if str(voter) in confirming})

    def review_removal(self) -> None:
        """If this node was removed, call `on_left`, and log that once for each removal."""
        has_left = self.has_left()
        if has_left:
            self.on_left()
        is_removed = has_left and self.core.leader is None  # a leader may be about to add this node again
        if is_removed and not self._is_removal_logged:
            _log.warning("node %s was removed from the cluster, and gets no more entries: stop it", self._node_id)
        self._is_removal_logged = is_removed

    def ask_around(self) -> None:
        """Start asking the known nodes for their lists of members, unless this was done recently."""
        if self._vouching.begin(asyncio.get_running_loop().time()):
            self.spawn(self._ask_around())

    def believe(self, said: Introduction) -> None:
        """Trust the nodes that another node lists as members in its self-description `said`.

        Call this only for a node that the operator has told this node to join, and which is therefore trusted itself.
        """
        now = asyncio.get_running_loop().time()
        self._vouching.end((said,), self.store.peers(), self.core.configuration.founding, now)

    async def _ask_around(self) -> None:
        answers = await self._asking.ask_around() if self._asking is not None else ()
        founding = self.core.configuration.founding
        self._vouching.end(answers, self.store.peers(), founding, asyncio.get_running_loop().time())
        self._answers = answers
        for said in answers:
            if said.cluster_id == self.cluster_id and founding in ("", said.founding):
                self.limits.compare(said)
        self.review_removal()

    async def _ask_for_limit(self, transport: AskingTransport, leader: NodeId) -> int:
        """Return a leader's `max_sessions`. If it names none, return that of a member that vouches for it, or 0."""
        with suppress(Exception):  # its address may be unknown, and a user's transport may raise anything
            said = await self._ask_member(transport, leader)
            if said.max_sessions:
                return said.max_sessions
        return self._vouching.limit_of(leader)

    # ------------------------------------------------------------ what members can apply

    async def check_kind(self, kind: str, needs_all: bool = False) -> None:
        """Ask the members whether they have the state machine named `kind`, and return if all of them do.

        Args:
            needs_all: if True, every member must answer now. If False, a member that is down is judged by the last
                answer that it has given.

        Raises:
            MachineMissing: a member lacks the state machine.
            ProposalDropped: a member does not answer, and cannot be judged by an earlier answer.
        """
        survey = self._surveys.get(kind)
        if survey is None:
            survey = self._surveys[kind] = self.spawn(self._survey(kind, needs_all))
        await asyncio.wait([survey])  # cancelling this call does not interrupt the survey
        problem = NotLeader(f"{self._node_id} stops") if survey.cancelled() else survey.result()
        if problem is not None:
            if self._surveys.get(kind) is survey:
                del self._surveys[kind]
            raise problem

    async def _survey(self, kind: str, needs_all: bool) -> OrbitError | None:
        """Ask each member whether it can apply log entries of this kind, which is the name of a state machine.

        Return None if all members can. Otherwise return the error with which a proposal of this kind must fail.
        """
        if self._asking is None:
            return None
        for member in self.core.configuration.members:
            if (node_id := member.node_id) == self._node_id:
                continue
            self.surveyed[kind] = node_id
            try:
                said = await self._ask_member(self._asking, node_id)
            except OrbitError as error:
                if kind in frozenset(LiteKind):  # members of every version have the built-in kinds
                    continue
                if needs_all or (before := self._asking.heard_from(node_id)) is None:
                    problem = _unconfirmed(node_id, kind, error)
                    if not needs_all:
                        self._log_wait(kind, node_id, problem)
                    return problem
                said = before
            if kind not in said.kinds:
                return MachineMissing(
                    f"{node_id} has no state machine {kind!r}: upgrade it to a program that has it, then try again"
                )
        return None

    async def _ask_member(self, transport: AskingTransport, node_id: NodeId) -> Introduction:
        """Return a member's description of itself. Raises OrbitError if it is silent, or another node answers."""
        said = await transport.ask_who(node_id)
        check_peer(said, self.cluster_id, node_id, None)  # its name may lead to another node for a while
        check_founding(node_id, said.founding, self.core.configuration.founding)
        return said

    def _log_wait(self, kind: str, node_id: NodeId, problem: OrbitError) -> None:
        """Log once that a first command waits for a member, since the caller's deadline may come before the error."""
        if (kind, node_id) not in self._logged_waits:
            self._logged_waits.add((kind, node_id))
            _log.warning("the first command of state machine %r waits: %s", kind, problem.message)

    async def lacks(self, node_id: NodeId) -> str:
        """Ask a member whether it has the whole replicated state, and return the reason if it does not.

        Return "" if it has the state, or if the transport has no way to ask it.
        """
        try:
            return "" if self._asking is None else (await self._ask_member(self._asking, node_id)).lacks
        except NodeNotFound:
            return ""
        except OrbitError as error:
            return f"it does not answer: {error.message}"

    # ------------------------------------------------------------ stores

    def _learn_stores(self) -> None:
        if self._voter_stores is not None:
            self._voter_stores.review()

    def stop_learning_stores(self) -> None:
        """Stop asking the other voters for their stores, because this node has left consensus."""
        if self._voter_stores is not None:
            self._voter_stores.is_closed = True

    async def meet(self, node_id: NodeId, store: str) -> None:
        """Verify and remember which log store a calling member has, at its first call and after each restart.

        To verify the store, this node calls the member back at the member's known address. So another node cannot pose
        as that member. If no address is known, the caller is trusted.

        This method waits for the verification only if no store is remembered for the member yet. After a mere restart,
        the verification runs in the background, so that it does not delay an election.

        Raises:
            ClusterMismatch: the node at that address is not this member of this cluster.
            WipedNode: the member has lost its store.
            NetworkError: the member cannot be reached.
        """
        if not self.core.is_member(node_id):
            return
        is_known = node_id in self.store.peers()
        meeting = self._meetings.get(node_id)
        if meeting is None:
            meeting = self._meetings[node_id] = self.spawn(self._meet(node_id, store))
            meeting.add_done_callback(lambda _: self._meetings.pop(node_id))
        if not is_known and (problem := await asyncio.shield(meeting)) is not None:
            raise problem

    async def _meet(self, node_id: NodeId, store: str) -> OrbitError | None:
        """Call a member to verify its identity, and remember which log store it has.

        Return None on success. If the call or the verification fails, return the error.
        """
        try:
            if self._asking is not None:
                said = await self._asking.ask_who(node_id)
                await self.learn_removals(said)
                self._check_identity(node_id, said)
                store = said.store
        except NodeNotFound:
            pass
        except OrbitError as error:
            return error
        await self.remember(node_id, store)
        return None

    def _check_identity(self, node_id: NodeId, said: Introduction) -> None:
        """Raise ClusterMismatch or WipedNode unless the self-description `said` is that of the member `node_id`."""
        check_peer(said, self.cluster_id, node_id, self.store.peers().get(node_id))
        check_founding(node_id, said.founding, self.core.configuration.founding)
        self.limits.compare(said)

    async def remember(self, node_id: NodeId, store: str) -> None:
        """Save which log store a member has. If two different stores are reported at once, the first is kept.

        This waits for the write in two cases: no store was saved for the member yet, or the member has turned out to
        run on an outdated copy of its store. If the member has only restarted, the write goes on in the background.
        """

        def remember() -> None:
            if is_news(self.store.peers().get(node_id), store):
                self.store.remember_peer(node_id, store)

        if not self.core.is_member(node_id):
            return
        writing = self.spawn(self.in_thread(remember))
        if node_id not in self.store.peers() or store == without_future(store):
            await asyncio.shield(writing)

    # ------------------------------------------------------------ replacements: see `Removals`

    async def learn_removals(self, said: Introduction) -> None:
        """Save the removals that another node of this cluster reports in its self-description `said`."""
        if said.removals and self._is_of_cluster(said) and said.node_id != str(self._node_id):
            await asyncio.shield(self.spawn(self.removals.take_from_peer(said)))

    def _is_of_cluster(self, said: Introduction) -> bool:
        return (said.cluster_id, said.founding) == (self.cluster_id, self.core.configuration.founding)

    async def search_removals(self) -> None:
        """Keep asking for the removals that the snapshot covers, until a node with that part of the log answers."""
        for rounds in count(1):
            if await self._ask_for_removals():
                return
            await asyncio.sleep(_SEARCH.after(rounds, 0.5))

    async def _ask_for_removals(self) -> bool:
        """Make one round of `search_removals`, and return whether that was enough."""
        snapshot = self.core.snapshot
        if self._asking is None or snapshot is None:
            return True
        answers = [said for said in await self._asking.ask_around() if self._is_of_cluster(said)]
        for said in answers:
            await self.learn_removals(said)
        return any(said.position is None or said.position[1] >= snapshot.index for said in answers)

    def note_replacement(self, node_id: NodeId, store: str, removal: int) -> None:
        """Begin to save a caller's report that it has replaced the member that the entry `removal` has removed.

        The caller is not called back, because this node may know only the removed member's address. Raises a retryable
        ClusterMismatch until the caller's store is saved.
        """
        if removal > self.removals.index_of(node_id) and self.core.is_member(node_id):
            self.spawn(self.removals.take(node_id, removal, store))
            if self.store.peers().get(node_id) != store:
                raise ClusterMismatch(f"the store of {node_id} is not noted yet", retryable=True)

    def has_missed_replacement(self, node_id: NodeId) -> bool:
        """Return whether a peer still takes this node for the removed member of the same name."""
        said = None if self._asking is None else self._asking.heard_from(node_id)
        return said is not None and self.removals.is_missed_by(said)


def _unconfirmed(node_id: NodeId, kind: str, error: OrbitError) -> ProposalDropped:
    """Return the error for a first command that waits for a member, which could not be asked because of `error`."""
    if isinstance(error, FoundedApart):  # removing that member would leave two clusters that both take writes
        return ProposalDropped(f"{node_id} cannot confirm that it has state machine {kind!r}: {error.message}")
    return ProposalDropped(
        f"{node_id} does not answer, so nobody knows whether it has state machine {kind!r}; start it, "
        f"or remove it from the cluster: {error.message}"
    )
