"""Sends a node's heartbeats, answers those of other nodes, and lets the leader expire silent nodes.

`leases` explains the protocol and its words.
"""

from __future__ import annotations

import asyncio
import builtins
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

from orbit_lite._base.background import Tasks
from orbit_lite.directory.replicated import leases
from orbit_lite.directory.replicated.commands import Register, Registered
from orbit_lite.directory.replicated.leases import Answer, Pace, Renew, Testify, Witness
from orbit_lite.directory.replicated.machine import DirectoryMachine, NodeChange, NodeRecord, Resync
from orbit_lite.directory.replicated.registration import Ask, Registration
from orbit_lite.directory.stuck import HOLD, StuckReports
from orbit_lite.errors import OrbitError, Status
from orbit_lite.model import AddressableReference, NodeId, NodeStatus
from orbit_lite.raft import RaftConsensus

_log = logging.getLogger("orbit_lite.directory")

#: Returns another node's answer. Raises OrbitError; UNIMPLEMENTED for a node without heartbeats.
AskWitness: TypeAlias = Callable[[NodeId, Renew | Testify], Awaitable[Answer]]

#: Share of the interval after which a node without support asks again, and the leader asks for testimony again.
_HASTE: Final = 1 / 8
#: Shortest wait in seconds. A wait for a rounding error would never end in virtual time.
_MOMENT: Final = 0.001
#: Up to so many members, learners get heartbeats, too. That costs no more than the largest number of voters does.
_FEW_MEMBERS: Final = 7


@dataclass(eq=False, repr=False)
class Heartbeats:
    """Runs one node's part of the protocol in which heartbeats renew the nodes' leases.

    The node sends heartbeats to the Raft voters to keep its own lease, and answers the heartbeats of other nodes. While
    it is the leader, it also ends the leases of silent nodes.

    Create this object when the node starts, and call `run`.
    """

    _log: RaftConsensus
    _machine: DirectoryMachine
    _registration: Registration
    _pace: Pace
    _ask: Ask
    _ask_witness: AskWitness
    #: Whether another member proposes for this node, which then needs no messages of the leader.
    has_stand_in: bool = False

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        self._witness = Witness(self._began)
        self._stuck = StuckReports()
        self._tasks = Tasks()
        self._jobs: dict[Hashable, asyncio.Task[None]] = {}
        self._outdated: set[NodeId] = set()  # nodes without heartbeats, as those that have moved to a `directory`
        self._named: frozenset[NodeId] = frozenset()  # the leader's voters, which this node's log may lack
        self._supported = -math.inf  # `Support.since` of any registration, while a lease depended on it
        #: A leader that Raft does not hear here, and the first and the last time at which it said that it leads.
        self._missed: tuple[NodeId, float, float] | None = None
        self._settled: tuple[int, float] = -1, math.inf  # a configuration's index, and since when it is committed

    async def run(self) -> None:
        """Send heartbeats until cancelled.

        While this node leads, also expire the nodes whose heartbeats have stopped.
        """
        self._begin("judge", self._judge)
        try:
            await self._beat()
        finally:
            await self._tasks.cancel()

    def _begin(self, key: Hashable, work: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
        """Start `work(*arguments)` as a task, unless the last task with this key still runs."""
        if key not in self._jobs:
            job = self._jobs[key] = self._tasks.spawn(work(*arguments), "a lease's job")
            job.add_done_callback(lambda _: self._jobs.pop(key))

    async def _hear(self, witness: NodeId, request: Renew | Testify) -> Answer | None:
        if witness == self._log.node_id:
            return self.answer(request)
        try:
            answer = await self._ask_witness(witness, request)
        except OrbitError as error:
            if error.code is Status.UNIMPLEMENTED:
                self._outdated.add(witness)
            return None
        self._outdated.discard(witness)
        return answer

    @property
    def _voters(self) -> frozenset[NodeId]:
        return self._log.core.configuration.voters

    # ------------------------------------------------------------ as a witness

    def answer(self, request: Renew | Testify) -> Answer:
        """Answer a node's heartbeat (`Renew`), or the leader's question about a silent node (`Testify`)."""
        record, now = self._machine.nodes.get(request.node_id), self._now()
        known = None if record is None else record.register
        if isinstance(request, Renew):
            silence = self._witness.renew(request, known, now, is_current=self._registration.has_caught_up)
        else:
            silence = self._witness.testify(request, known, now)
        return Answer(silence, self._voters, self._log.is_leader())

    def note_stuck(self, node_id: NodeId, actors: Iterable[AddressableReference]) -> None:
        """Record a node's report that methods of these actors block its event loop."""
        if node_id in self._machine.nodes:
            self._stuck.note(node_id, actors, self._now())

    def silence(self, record: NodeRecord) -> float | None:
        """Return the seconds since the node's last heartbeat arrived here; None if it sends no heartbeats here."""
        is_heard = self._log.node_id in self._voters and leases.length_of(record.register) < math.inf
        return self._witness.silence(record.register, self._now()) if is_heard else None

    def follow(self, change: NodeChange | Resync) -> None:
        """Handle a change in the directory's list of nodes.

        A node's new `Register` entry counts as a heartbeat from that node. A node that has left is forgotten.
        """
        changed = self._machine.nodes if isinstance(change, Resync) else {change.node_id: change.record}
        for node_id, record in changed.items():
            if record is None:
                self._witness.forget(node_id)
            else:
                request = Renew(node_id, record.incarnation)
                self._witness.renew(request, record.register, self._now(), is_current=False)

    # ------------------------------------------------------------ as a node

    async def _beat(self) -> None:
        registration, interval = self._registration, self._pace.interval
        while True:
            began = self._now()
            is_needed = registration.length < math.inf or leases.is_replaceable(self._log.node_id, self._voters)
            if (leader := self._unheard_leader()) is not None:
                self._begin(leader, self._probe, leader)
            elif is_needed and registration.failure is None:
                for witness in sorted(self._voters | self._named | self._possible_voters):
                    self._begin(witness, self._renew, witness)
            self._choose_length()
            await asyncio.sleep(interval * _HASTE if self._is_in_haste(began) else interval)

    @property
    def _possible_voters(self) -> frozenset[NodeId]:
        """The members to which this node keeps a connection for heartbeats, even if they do not vote yet.

        As soon as such a member becomes a voter, this node may need its answer for a majority. Connecting only then
        could take longer than the lease lasts. The set is empty in a cluster of more than `_FEW_MEMBERS` members.
        """
        members = self._log.get_cluster_nodes()
        return frozenset(members if len(members) <= _FEW_MEMBERS else ())

    def _is_in_haste(self, now: float) -> bool:
        """Return whether to send the next heartbeat early, because no majority has answered the last one."""
        is_late = now - self._registration.support.since > 1.5 * self._pace.interval
        return is_late and self._wants_length and (self._registration.has_lease or self._log.get_leader() is not None)

    def _unheard_leader(self) -> NodeId | None:
        """Return the leader if it answers this node's heartbeats, but its Raft messages do not arrive here; else None.

        Without the leader's Raft messages, the actors on this node cannot save any change.
        """
        if self._log.get_leader() is not None or self.has_stand_in:
            self._missed = None
        if self._missed is None:
            return None
        (leader, first, last), now, interval = self._missed, self._now(), self._pace.interval
        return leader if now - first > interval and now - last < 1.5 * interval else None

    async def _probe(self, leader: NodeId) -> None:
        """Ask a node whether it is still the leader, without renewing this node's lease."""
        self._note_leader(leader, await self._hear(leader, Testify(self._log.node_id, 0, 0)))

    def _note_leader(self, witness: NodeId, answer: Answer | None) -> None:
        if answer is not None and answer.is_leader:
            self._named = answer.voters
            if self._log.get_leader() is None:
                missed, now = self._missed, self._now()
                self._missed = witness, missed[1] if missed is not None and missed[0] == witness else now, now
        elif self._missed is not None and self._missed[0] == witness:
            self._missed = None

    async def _renew(self, witness: NodeId) -> None:
        registration = self._registration
        support, asked = registration.support, self._now()
        answer = await self._hear(witness, Renew(self._log.node_id, registration.incarnation))
        self._note_leader(witness, answer)
        if answer is not None and registration.take_support(support, witness, asked, answer):
            now = self._now()
            self._pace.note(now - self._supported, now)
            self._supported = support.since if registration.length < math.inf else -math.inf
            self._choose_length()

    @property
    def _wants_length(self) -> bool:
        voters = self._voters
        return leases.is_replaceable(self._log.node_id, voters) and self._outdated.isdisjoint(voters)

    def _choose_length(self) -> None:
        self._registration.want(self._pace.length(self._now()) if self._wants_length else math.inf)

    # ------------------------------------------------------------ as the leader

    async def _judge(self) -> None:
        interval = self._pace.interval
        while True:
            pause = interval
            self._follow_voters()
            if self._log.is_leader():
                pause = min([pause, *map(self._look_at, list(self._machine.nodes.values()))])
            elif self._log.get_leader() is None:
                pause = interval * _HASTE  # this node may lead in a moment
            due = self._now() + pause
            await asyncio.sleep(pause)
            if self._now() - due > interval:  # this process was paused: first read the heartbeats that wait
                await asyncio.sleep(interval)

    def _follow_voters(self) -> None:
        core = self._log.core
        if core.is_changing:
            self._settled = -1, math.inf
        elif self._settled[0] != core.log.configuration_index:
            self._settled = core.log.configuration_index, self._now()

    def _look_at(self, record: NodeRecord) -> float:
        """As the leader, check a node's lease, and start to suspect or expire the node if that is due.

        Returns:
            The seconds until the node needs the next check.
        """
        known, now = record.register, self._now()
        node_id = known.info.id
        if known.info.status is NodeStatus.STOPPED:
            if leases.held_by(known):
                if now - self._began >= HOLD and not self._stuck.actors(node_id, now):
                    freed = replace(leases.expiry(known), revision=known.revision + 1)
                    self._begin(("judge", node_id), self._keep, freed)
                elif 3 * self._machine.age_of(record) > known.lease_ms:  # or the directory would forget the node
                    self._begin(("judge", node_id), self._keep, known)
            return math.inf
        if leases.length_of(known) == math.inf:
            if self._stuck.actors(node_id, now) and leases.is_replaceable(node_id, self._voters):
                self._begin(("outwait", node_id), self._outwait, known)
            return math.inf
        left = leases.length_of(known) - self._witness.silence(known, now)
        if node_id == self._log.node_id or (left > 0 and not leases.is_suspected(known)):
            return max(left, _MOMENT) if left > 0 else math.inf
        self._begin(("judge", node_id), self._end, known)
        return self._pace.interval * _HASTE

    async def _keep(self, entry: Register) -> None:
        await self._commit(entry)

    async def _commit(self, entry: Register) -> bool:
        timeout = min(leases.length_of(entry), entry.lease_ms / 1000)
        try:
            return isinstance(await self._ask(entry, timeout=timeout), Registered)
        except OrbitError as error:
            _log.debug("a decision about %s is made again: %s", entry.info.id, error)
            return False

    async def _end(self, known: Register) -> None:
        """Try to end the lease of a node whose heartbeats have stopped. `known` is its latest `Register` entry.

        First mark the node in the log as suspected of being dead. Then end its lease, if a majority of the Raft voters
        confirms that they have not heard from it for the whole length of the lease.
        """
        if not leases.is_suspected(known) and not await self._commit(known := leases.suspicion(known)):
            return
        if await self._is_over(known):
            await self._expire(known, leases.length_of(known))

    async def _outwait(self, known: Register) -> None:
        """End the lease of a node whose event loop is blocked, if that node does not renew its lease by heartbeats.

        Such a node renews its lease only by log entries, so the Raft voters cannot tell how long it has been silent.
        This method therefore commits an entry that marks the node as suspected of being dead. From then on, the
        directory refuses the node's renewals. The method then waits for the whole length of the lease, and commits an
        entry that ends it.
        """
        suspected, length = known if leases.is_suspected(known) else leases.suspicion(known), known.lease_ms / 1000
        for _ in range(3):
            if not await self._commit(suspected):  # again and again, or the log's clock would free all its actors
                return
            await asyncio.sleep(length / 3)
        await self._expire(suspected, length)

    async def _expire(self, known: Register, length: float) -> None:
        node_id = known.info.id
        if (record := self._machine.nodes.get(node_id)) is not None and leases.is_expiry(record.register):
            return  # another leader was quicker; its expiry has emptied the homes, so a second one would hold no actor
        homes, stuck = self._machine.actors, self._stuck.actors(node_id, self._now())
        held = [actor for actor in stuck if actor in homes and homes[actor].node_id == node_id]
        if await self._commit(leases.expiry(known, held)):
            kept = f", except for {', '.join(map(str, sorted(held)))}, in which it is stuck" if held else ""
            _log.warning("%s sent no heartbeat for %g s: its actors move%s", node_id, length, kept)

    async def _is_over(self, suspected: Register) -> bool:
        """Ask the voters about a suspected node, and return whether its lease has certainly expired.

        This returns as soon as a majority has answered.
        """
        self._follow_voters()
        voters, asked, length = self._voters, self._now(), leases.length_of(suspected)
        settled = asked - self._settled[1]
        request = Testify(suspected.info.id, suspected.incarnation, suspected.revision)
        answers: dict[NodeId, Answer] = {}
        enough = asyncio.Event()

        async def hear(witness: NodeId) -> None:
            while True:  # until it has applied the suspicion
                if (answer := await self._hear(witness, request)) is not None and answer.silence is not None:
                    break
                await asyncio.sleep(self._pace.interval * (1 if answer is None else _HASTE / 4))
            answers[witness] = answer
            if 2 * len(answers) > len(voters):
                enough.set()

        hearings = Tasks()
        for witness in sorted(voters):
            hearings.spawn(hear(witness), f"hear {witness}")
        try:
            async with asyncio.timeout(length):
                await enough.wait()
        except builtins.TimeoutError:
            return False
        else:
            return leases.is_over(length, answers, took=self._now() - asked, voters=voters, settled=settled)
        finally:
            await hearings.cancel()
