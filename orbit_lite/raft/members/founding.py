"""Founds a cluster only once every founder has answered that it is new.

An empty store cannot tell a new cluster from a lost disk. So its node begins without a log, like one that joins, and
cannot campaign. The first founder by name saves the other founders' stores, and then writes the first entry. The others
follow when they find their own stores there, and take that founder's `max_sessions`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import count

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft.core.configurations import bootstrap_state, founding_id
from orbit_lite.raft.core.errors import JoinRefused
from orbit_lite.raft.core.messages import Configuration, Member
from orbit_lite.raft.members.peers import Peers
from orbit_lite.raft.members.session_limit import take_limit
from orbit_lite.raft.ports import AskingTransport
from orbit_lite.raft.troubles import PATIENCE, is_refusal
from orbit_lite.raft.trust import Introduction, check_peer, check_store

_log = logging.getLogger("orbit_lite.raft")

#: Delays between two rounds of questions.
_PAUSE = Backoff(0.02, 0.5)
#: Seconds after which the log says why the node waits. It warns later if a founder may only be slow to start.
_PATIENCE = 5.0
_ADVICE = "start it. If the cluster has never run, you may instead restart the other founders without its name"
_NOT_ADDED = "whose leader must add this node. If this node is a member already, it has lost its store: remove it first"


class _Refusal(str):
    """A reason to wait that will not pass by itself."""

    __slots__ = ()


@dataclass(eq=False, repr=False)
class Founding:
    """Asks the other founders on behalf of a node with an empty store, and writes the first entry when that is safe.

    Attributes:
        wake: is called when the core has new work for the driver.
        can_join: whether the node asks by itself to be added. If so, it may do that once the cluster exists.
    """

    peers: Peers
    transport: AskingTransport
    founders: Collection[NodeId]
    _: KW_ONLY
    wake: Callable[[], None]
    can_join: bool

    def __post_init__(self) -> None:
        self._core = self.peers.core
        self._others = sorted(set(self.founders) - {self._core.node_id})
        self._id = founding_id(self.peers.cluster_id, self.founders, self.peers.store.store_id)
        self._awaited = list(self._others)  # until the first question to each has ended
        self._reason = "it has just begun to ask the other founders"
        self._is_joining = False
        self._logged_level = logging.NOTSET

    @property
    def waits(self) -> str:
        """Why the node has not founded its cluster yet, or "" if it no longer waits for the founders."""
        if self._is_joining or not self._is_needed():
            return ""
        return f"the founder {self._awaited[0]} has not answered yet" if self._awaited else self._reason

    def _is_needed(self) -> bool:
        return not self._core.last_index and self._core.leader is None

    async def run(self) -> None:
        """Ask until this node has the first entry, or a leader that sends it the log.

        Raises:
            WipedNode: the cluster has begun with another store of this node's name.
            JoinRefused: the node can join by itself, but a founder belongs to another cluster.
        """
        loop = asyncio.get_running_loop()
        began = loop.time()
        for rounds in count(1):
            outcomes = await asyncio.gather(*map(self._ask, self._others))
            if self._core.last_index:
                return
            self._reason = await self._decide(dict(zip(self._others, outcomes, strict=True)))
            if not self._reason:
                return
            self._log_wait(loop.time() - began)
            await asyncio.sleep(_PAUSE.after(rounds, 0.5))

    def _log_wait(self, seconds: float) -> None:
        """Log why the node has waited for `seconds`, once at each level."""
        is_late = seconds >= PATIENCE * self._core.config.election_timeout_max
        level = logging.WARNING if is_late or isinstance(self._reason, _Refusal) else logging.INFO
        if self.waits and (is_late or seconds >= _PATIENCE) and level > self._logged_level:
            self._logged_level = level
            _log.log(level, "node %s has an empty store, and waits: %s", self._core.node_id, self._reason)

    async def _ask(self, node_id: NodeId) -> Introduction | str:
        """Return a founder's description of itself, or why there is none."""
        try:
            said = await self.transport.ask_who(node_id)
        except Exception as error:  # noqa: BLE001  # a user's transport may raise anything
            if is_refusal(error):
                return _Refusal(f"the founder {node_id} refuses this node: {error}")
            return f"the founder {node_id} does not answer; {_ADVICE}: {error}"
        finally:
            self._awaited = [other for other in self._awaited if other != node_id]
        try:
            check_peer(said, self.peers.cluster_id, node_id, None)
        except OrbitError as error:
            return _Refusal(f"another node is at the address of the founder {node_id}: {error.message}")
        return said

    async def _decide(self, outcomes: Mapping[NodeId, Introduction | str]) -> str:
        """Found the cluster if a round's outcomes allow it. Return why this node must ask again, or else ""."""
        answers = {node_id: said for node_id, said in outcomes.items() if isinstance(said, Introduction)}
        begun = [said for said in answers.values() if said.members]
        strangers = [said for said in begun if not self._counts_this_store(said)]
        if strangers:
            self._is_joining = self.can_join
            # A founder that has not seen this store yet may need its vote, before there is a leader to ask.
            is_awaited = all(said.members.get(str(self._core.node_id)) == "" for said in strangers)
            return "" if self.can_join and not is_awaited else f"{strangers[0].node_id} has a cluster, {_NOT_ADDED}"
        if begun:  # from now on, a silent founder holds up nobody
            stores = {node_id: begun[0].members.get(str(node_id), "") for node_id in self._others}
            return await self._found(stores, begun[0].max_sessions)
        reasons = [outcome for outcome in outcomes.values() if isinstance(outcome, str)]
        if reasons:
            return max(reasons, key=lambda reason: isinstance(reason, _Refusal))
        if self._others[0] < self._core.node_id:
            return f"the founder {self._others[0]} has not begun yet"
        return await self._found({node_id: said.store for node_id, said in answers.items()}, 0)

    def _counts_this_store(self, said: Introduction) -> bool:
        """Return whether a founder's cluster has begun with this node's store. Raises as `run` does."""
        mine = self.peers.introduction()
        if said.founding != self._id:
            if self.can_join and said.founding:
                raise JoinRefused(
                    f"the cluster of {said.node_id} was founded apart from this node. To become a member, start this "
                    "node with an empty data directory and --join HOST:PORT"
                )
            return False
        known = said.members.get(mine.node_id, "")
        if not known or (self.can_join and known.partition("/")[0] != self.peers.store.store_id):
            return False  # the leader tells a node that asks to join that it has lost its store
        check_store(self._core.node_id, mine.store, known, None)
        return not said.removals.get(mine.node_id)

    async def _found(self, stores: Mapping[NodeId, str], max_sessions: int) -> str:
        """Save the other founders' stores, and then begin the log. Return as `_decide` does.

        Args:
            max_sessions: the cluster's limit, or 0 to keep this node's.
        """
        peers, core = self.peers, self._core
        for node_id, store in stores.items():
            if store and self._is_needed():
                await peers.in_thread(partial(peers.store.remember_peer, node_id, store))
        if max_sessions and self._is_needed():
            await take_limit(core, peers.store, max_sessions, peers.in_thread, peers.on_limit)
        if not self._is_needed():
            return "a leader sends it the log"
        configuration = Configuration(peers.cluster_id, tuple(map(Member, self.founders)), self._id)
        core._found(bootstrap_state(configuration).entries, asyncio.get_running_loop().time())
        self.wake()
        return ""
