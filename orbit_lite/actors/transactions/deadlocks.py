"""Detects deadlocks between calls, even across nodes, and ends one of the calls.

Two actors that call each other at the same time would both wait until they time out. So when an actor has been busy for
a while and calls wait for it, this node follows the waits: from the method that runs there to the call that this method
awaits, to the actor for which that call waits, and so on. If the trail comes back to the first actor, it is a cycle. A
transaction in it must yield, or else the call that has waited the shortest time fails: it has not run.

Each search is a chain of probes from node to node (Chandy, Misra, Haas 1983). All searches in a cycle choose the same
victim.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from orbit_lite.actors.backlog.waits import Probes
from orbit_lite.actors.call import ActorCall, Stage
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.in_flight import Forwarded, InFlight
from orbit_lite.actors.transactions.ports import OtherCoordinators
from orbit_lite.errors import DeadlockError, OrbitError, quote
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.participation import PROTECTED, Trail, TransactionContext, Wait

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between checks of actors with waiting calls. An actor that runs the same call at two consecutive checks may
#: be stuck.
_LOOK = 0.05
#: The interval between further searches doubles, up to so many checks.
_MAX_LOOKS = 20
#: The pause between checks is at least so many seconds per call of the node, since a search passes over all calls.
_PER_CALL = 2e-5
#: Maximum waits that a search follows.
MAX_TRAIL = 32
#: A trail whose first wait has one of these numbers is a query, which ends no call. A query also follows the calls of a
#: method's tasks, for which the method may or may not wait. The first asks whether a call leads to any wait.
ANY_WAIT = 0
#: Asks whether a call leads to a cycle.
_ANY_CYCLE = 1
#: Asks nothing, but lets a subclass of the detector see each call that the query passes.
VISIT = 2


def victim_of(cycle: Trail) -> Wait:
    """Choose the wait that must fail in order to break a deadlock cycle.

    That is the wait of the youngest transaction in the cycle. If the cycle has no transaction, it is the wait that
    began last.

    A transaction whose id begins with `PROTECTED` has methods that must run only once. It is chosen only if the cycle
    has no other kind of wait.
    """
    return max(cycle.waits, key=_priority)


def _priority(wait: Wait) -> tuple[bool, int, str, float, str, int]:
    age = (0, "") if wait.transaction is None else wait.transaction.age
    return (not age[1].startswith(PROTECTED), *age, wait.since, str(wait.node_id), wait.number)


def asks(trail: Trail, *queries: int) -> bool:
    """Return whether a search through waiting calls only asks one of the questions `queries`.

    The messages of the deadlock search are also used to ask questions, and then end no call. For example, `ANY_WAIT`
    asks whether a call waits for anything. The first entry of the search's `trail` holds the question.
    """
    return bool(trail.waits) and trail.waits[0].number in queries


@dataclass(slots=True)
class _Look:
    """What the deadlock detector has observed of a busy actor in consecutive checks.

    Attributes:
        culprit: the call that ran, or the transaction that had locked the actor.
        count: how many checks have found the same culprit.
        next: the count at which the next search begins.
        is_searched: a search is under way.
        is_stuck: the actor may be in a cycle.
    """

    culprit: object
    count: int = 0
    next: int = 1
    is_searched: bool = False
    is_stuck: bool = False


@dataclass(eq=False, repr=False)
class DeadlockDetector:
    """Searches for cycles of waiting calls that pass through one node, and breaks them.

    A subclass may follow further kinds of waits.

    Attributes:
        cells: the node's active actors.
        others: reaches the detectors of other nodes; None if there are no other nodes.
        wound: asks a transaction to abort its attempt and run again.
        spawn: runs a task, and logs its failure.
    """

    node_id: NodeId
    cells: Mapping[AddressableReference, Cell]
    in_flight: InFlight
    others: OtherCoordinators | None
    wound: Callable[[TransactionContext], Awaitable[object]]
    spawn: Callable[[Coroutine[Any, Any, None], str], object]
    #: Returns whether the node's database is out now.
    is_outage: Callable[[], bool] = bool
    #: Returns whether the node has its lease.
    has_lease: Callable[[], bool] = bool
    probes: Probes = field(default_factory=Probes)
    _looks: dict[Cell, _Look] = field(default_factory=dict)
    _timer: asyncio.TimerHandle | None = None
    _known: dict[object, list[ActorCall | Forwarded]] | None = None

    # ------------------------------------------------------------ actors that may be stuck

    def watch(self, actor: Cell, call: ActorCall) -> None:
        """Start to check an actor for deadlocks at intervals, because `call` has begun to wait in its mailbox."""
        call.waits_since = time.time()
        if actor not in self._looks:
            self._looks[actor] = _Look(None)
            if self._timer is None:
                self._look_later()

    def _look_later(self) -> None:
        pause = max(_LOOK, len(self.in_flight) * _PER_CALL)
        # Use an empty context, so that the timer does not keep the current call alive.
        self._timer = asyncio.get_running_loop().call_later(pause, self._look, context=contextvars.Context())

    def _look(self) -> None:
        self._timer = None
        for actor, last in list(self._looks.items()):
            mailbox = actor.mailbox
            culprit = mailbox.holder or mailbox.current
            if not mailbox.depth or culprit is None:
                del self._looks[actor]
                continue
            if culprit != last.culprit:
                self._looks[actor] = _Look(culprit)
                continue
            last.count += 1
            if last.count >= last.next and not last.is_searched and mailbox.has_plain_calls:
                last.is_searched = True
                last.next = last.count + min(last.count, _MAX_LOOKS)
                self.spawn(self._search(actor, last), f"search for a cycle at {actor.reference}")
        if self._looks:
            self._look_later()

    async def _search(self, actor: Cell, look: _Look) -> None:
        try:
            cycle = await self._behind(actor, Trail(actor.reference))
            if cycle is None:
                if look.count >= _MAX_LOOKS:
                    look.is_stuck = bool(await self._behind(actor, self._query(actor.reference, _ANY_CYCLE)))
                return
            victim = victim_of(cycle)
            if victim.transaction is not None:
                await self.wound(victim.transaction)
            self.end_victim(cycle)
        except OrbitError as error:
            _log.info("the search for a cycle at %s failed: %s", quote(str(actor.reference)), error)
        finally:
            look.is_searched = False

    def end_victim(self, cycle: Trail) -> None:
        """Break a deadlock cycle by failing one of its calls, which `victim_of` chooses.

        Do nothing if that call waits on another node, or belongs to a transaction.
        """
        victim = victim_of(cycle)
        if victim.node_id != self.node_id or victim.transaction is not None:
            return
        for call in self.in_flight:
            if id(call) == victim.number and call.stage is Stage.WAITING:
                call.cut(f"it would wait in a cycle: {cycle}", DeadlockError)

    # ------------------------------------------------------------ the trail

    async def _behind(self, actor: Cell, trail: Trail) -> Trail | None:
        """Continue a deadlock search at a busy actor. Return the cycle that the search finds, or None.

        The search goes on with the transaction that has locked the actor, or else with the actor's running calls.
        """
        if actor.mailbox.holder is not None:
            return await self.follow_transaction(actor.mailbox.holder, trail)
        for call in actor.mailbox.running:
            cycle = await self._after(call, trail)
            if cycle is not None:
                return cycle
        return None

    def _calls_of(self, whom: ActorCall | TransactionContext | str) -> Sequence[ActorCall | Forwarded]:
        """Return the calls in flight that belong to `whom`.

        For a running call, these are the calls that it has made. For a transaction, they are its calls. For a string,
        they are the calls with that id.

        The lookup table is built once for each iteration of the event loop, and all deadlock searches share it. An
        overloaded node has too many searches and calls to scan all calls for each search.
        """
        if self._known is None:
            self._known = {}
            for call in self.in_flight.all_calls():
                for key in (call.parent or call.caller, call.transaction, call.id):
                    if key:
                        self._known.setdefault(key, []).append(call)
            asyncio.get_running_loop().call_soon(self._forget, context=contextvars.Context())
        return self._known.get(whom, ())

    def _forget(self) -> None:
        self._known = None

    async def _after(self, whom: ActorCall | TransactionContext | str, trail: Trail) -> Trail | None:
        """Continue a deadlock search at the calls that `whom` selects. Return the first cycle found, or None.

        A running call selects the calls that it has made. A transaction selects its calls. A string selects the calls
        with that id.
        """
        for nested in self._calls_of(whom):
            is_of_task = nested.caller is whom and nested.parent is None
            if is_of_task and not asks(trail, ANY_WAIT, _ANY_CYCLE, VISIT):
                continue
            cycle = await self._follow(nested, trail)
            if cycle:
                return cycle
        return None

    async def _follow(self, call: ActorCall | Forwarded, trail: Trail) -> Trail | None:
        if call.away is not None:
            if asks(trail, ANY_WAIT) and isinstance(call, ActorCall) and call.is_waiting:
                return trail
            return None if self.others is None else await self.others.follow(call.away, call.id, trail)
        return await self._follow_here(call, trail)

    async def _follow_here(self, call: ActorCall, trail: Trail) -> Trail | None:
        """Continue a deadlock search at a call on this node. Return the cycle that it finds, or None.

        Some searches only ask a question, such as whether a call waits for anything; see `asks`. For them, a returned
        trail means yes, and None means no.
        """
        if asks(trail, ANY_WAIT) and self.is_outage():
            return trail  # its caller may still reach the database, and must get this node's error, which says why
        if asks(trail, ANY_WAIT) and self._waits_for_cluster(call):
            return trail
        if asks(trail, ANY_WAIT) and (call.is_waiting or call.stage is Stage.WAITING):
            return trail if self.waits_here(call) else None
        if call.stage is Stage.WAITING:
            wait = Wait(call.reference, call.waits_since, self.node_id, id(call), call.transaction)
            if wait in trail.waits or len(trail.waits) >= MAX_TRAIL:
                return None  # a cycle without the actor where the search began
            actor = self.cells.get(call.reference)
            if call.is_reading and actor is not None and actor.mailbox.holds_readers:
                return None  # this wait may end by itself; else a later search finds the cycle
            if call.reference == trail.goal:
                if actor is not None and not trail.waits and actor.let_in(call):
                    return None  # its own method has caused the call, and waits for it
                return replace(trail, waits=(*trail.waits, wait))
            trail = replace(trail, waits=(*trail.waits, wait))
            return None if actor is None else await self._behind(actor, trail)
        if call.stage is Stage.RUNNING and call.transaction is None:
            actor = self.cells.get(call.reference)
            if asks(trail, ANY_WAIT) and actor is not None and actor.mailbox.holder:
                return await self._behind(actor, trail)  # its own transaction
            return await self._after(call, trail)
        return None  # calls that a transaction's methods await belong to it, too

    async def follow(self, call_id: str, trail: Trail) -> Trail | None:
        """Continue a deadlock search of another node, at a call that was sent to this node. Return the cycle, if any.

        The search may go on to a third node. Raises OrbitError if that node does not answer.
        """
        cycle = await self._after(call_id, trail)
        if cycle is not None:
            self.end_victim(cycle)
        return cycle

    async def follow_transaction(self, transaction: TransactionContext, trail: Trail) -> Trail | None:
        """Continue a deadlock search at the unfinished calls of a transaction.

        Return the cycle that the search finds, or None. Raises OrbitError.
        """
        if transaction.coordinator != self.node_id:
            return None if self.others is None else await self.others.follow_transaction(transaction, trail)
        cycle = await self._after(transaction, trail)
        if cycle is not None:
            self.end_victim(cycle)
        return cycle

    def waits_here(self, call: ActorCall) -> bool:
        """Return whether a call is waiting on this node, and is not suspected of being deadlocked.

        While the result is True, the call of a workflow step gets its time limit extended. A deadlocked call must get
        no extension, because its timeout may be the only thing that ends the deadlock.
        """
        if self._waits_for_cluster(call):
            return True
        actor = self.cells.get(call.reference)
        look = None if actor is None else self._looks.get(actor)
        return call.is_waiting and not call.is_over and not (look is not None and look.is_stuck)

    def _waits_for_cluster(self, call: ActorCall) -> bool:
        """Return whether a call is slow only because the cluster is busy with work that the call waits for.

        That work is a commit, or assigning the call's actor to a node. A wait for a broken cluster does not count. So
        the result is True only while this node has its lease, which shows that the cluster works.
        """
        if not call.needs_cluster or call.is_over:
            return False
        return asyncio.get_running_loop().time() >= call.late_at and self.has_lease()

    def _query(self, goal: AddressableReference, number: int) -> Trail:
        """Return the initial trail (list of waits) for a search that only asks a question about waiting calls.

        `number` identifies the question. For example, `ANY_WAIT` asks whether a call waits for anything.

        The question is sent as an ordinary deadlock search. When such a search finds a cycle, it fails the call whose
        wait began last. A question must not fail any call. So this trail begins with a dummy wait whose start lies in
        the future, and the search chooses the dummy instead of a real call.
        """
        return Trail(goal, (Wait(goal, time.time() + 86_400, self.node_id, number, None),))

    async def waits_elsewhere(self, call: ActorCall, seconds: float) -> bool:
        """Return whether a call that was sent to another node is waiting there instead of running.

        Args:
            call: the call to look for.
            seconds: how long the call has waited so far.
        """
        if not (call.away and call.id) or call.is_waiting:
            return False
        return await self.any_waits([call], self._query(call.reference, ANY_WAIT))

    async def any_waits(self, calls: Iterable[ActorCall], query: Trail) -> bool:
        """Return whether any of these calls is waiting instead of running, or has led to a call that is waiting.

        The calls are followed to other nodes. If such a node does not answer, the call counts as not waiting.
        """
        for call in [*calls]:
            with suppress(OrbitError):
                if not call.is_over and await self._follow(call, query):
                    return True
        return False

    def close(self) -> None:
        """Stop checking for deadlocks."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
