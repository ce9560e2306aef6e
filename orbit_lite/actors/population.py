"""The actors that are active on one node: their activation and deactivation.

This module owns the cells and every task that they need: activations, deactivations, releases of homes.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from itertools import islice
from typing import Any

from orbit_lite.actors._ownership import Ownership
from orbit_lite.actors.actor_config import ActorConfig
from orbit_lite.actors.calls import ActorCall, Stage
from orbit_lite.actors.cell import Cell, Surroundings
from orbit_lite.actors.in_flight import InFlight
from orbit_lite.actors.places import Places
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.registry import ActorRegistry, ActorType
from orbit_lite.actors.transactions._deadlocks import DeadlockDetector
from orbit_lite.actors.transactions.locks import Locks
from orbit_lite.actors.views import ActorView
from orbit_lite.background import Tasks
from orbit_lite.errors import ConfigurationError, LeaseExpired, OrbitError, OverloadedError, quote
from orbit_lite.model import AddressableReference, NodeId, Records

__all__ = ["Population"]

_log = logging.getLogger("orbit_lite.actors")

#: Hooks that run at a time while many actors are deactivated.
_HOOKS_AT_ONCE = 64
#: Actors that are checked in one turn of the event loop.
_LOOKED_AT_ONCE = 500
#: Seconds that cancelled methods have to end, when other nodes may already run their actors.
_CUT_GRACE = 0.1
#: Rounds in which all actors are deactivated, since the hooks of some may reactivate others.
_LAST_ROUNDS = 10
#: Seconds for which `move` waits for busy actors.
_MOVE_PATIENCE = 2.0


class Population:
    """The cells of one node. caller: makes the calls of its actors. ownership: says which actors may run here. records:
    keep the state of durable actors; None: this node hosts none.

    cells: by reference; only `open` adds to them. keeps_homes: set while the node drains, because it gives all its
    homes back together at the end.
    """

    def __init__(
        self,
        node_id: NodeId,
        caller: ActorCaller,
        config: ActorConfig,
        in_flight: InFlight,
        ownership: Ownership,
        *,
        registry: ActorRegistry,
        cells: dict[AddressableReference, Cell],
        records: Records | None,
        locks: Locks | None,
        deadlocks: DeadlockDetector,
    ) -> None:
        self.cells = cells
        #: The number of cells by type.
        self.by_type = Counter[str]()
        self.keeps_homes = False
        #: Set while the sweep for idle actors may find something to do.
        self.is_busy = asyncio.Event()
        self._node_id = node_id
        self._config = config
        self._in_flight = in_flight
        self._ownership = ownership
        self._places: Places[Cell] = Places(config.max_addressables)
        self._around = Surroundings(
            node_id,
            caller,
            registry,
            config,
            in_flight,
            self._places,
            self.spawn,
            self._forget,
            ownership,
            locks,
            deadlocks,
            records,
        )
        self._evictions = asyncio.Semaphore(_HOOKS_AT_ONCE)
        self._leaving: set[asyncio.Task[None]] = set()  # hooks of actors whose places others wait for
        self._moving: dict[Cell, asyncio.Future[None]] = {}  # each is done once its home is released
        self._tasks = Tasks()

    # ------------------------------------------------------------ starting actors

    def open(self, actor_type: ActorType, reference: AddressableReference) -> Cell | None:
        """Return a new cell for the actor; None if there is no place, see `make_room`. Raises LeaseExpired."""
        if len(self.cells) >= self._places.limit:
            return None
        if (epoch := self._ownership.epoch_of(reference)) is None:
            raise self.not_ours(reference)
        if actor_type.state is not None and self._around.records is None:
            raise ConfigurationError(f"{actor_type.name} has a `state`, but node {self._node_id} has no place for it")
        cell = self.cells[reference] = Cell(actor_type, reference, self._around, epoch=epoch)
        self.by_type[reference.addressable_type] += 1
        self.is_busy.set()
        return cell

    def not_ours(self, reference: AddressableReference) -> LeaseExpired:
        """Return the error for an actor whose home is here, but which this node may not run now."""
        name = quote(str(reference))
        return LeaseExpired(f"node {self._node_id} may not run {name}: the cluster has no word from it")

    async def slow_down(self, call: ActorCall) -> bool:
        """Wait until the node admits a new actor, if it is crowded. Return whether it waited."""
        now = asyncio.get_running_loop().time()
        delay = self._places.delay(len(self.cells), now, call.deadline)
        if delay is None:
            problem = f"node {self._node_id} hosts {len(self.cells)} actors and takes new ones at a limited pace"
            raise OverloadedError(f"{problem}: {quote(str(call.reference))} would come too late")
        if not delay:
            return False
        call.stage = Stage.CROWDED
        await asyncio.sleep(delay)
        return True

    async def make_room(self) -> None:
        """Deactivate the least recently used idle actor, unless room has opened up."""
        async with self._evictions:
            if len(self.cells) < self._places.limit:
                return
            oldest = self._places.oldest()
            if oldest is not None and (hook := oldest.retire()) is not None:
                self._leaving.add(hook)
                hook.add_done_callback(self._leaving.discard)
            elif oldest is None and not self._leaving:
                limit = self._places.limit
                raise OverloadedError(
                    f"node {self._node_id} hosts its limit of {limit} actors, and may deactivate none of them"
                )
            if self._leaving and len(self.cells) >= self._places.limit:
                await asyncio.wait(self._leaving, return_when=asyncio.FIRST_COMPLETED)

    # ------------------------------------------------------------ ending actors

    async def thin_out(self) -> int:
        """Deactivate the least recently used idle actors, up to 1% of the limit."""
        count = max(1, self._places.limit // 100)
        return await self.retire(list(islice(self._places.idle, count)))

    async def move(self, references: Iterable[AddressableReference]) -> int:
        """End actors after their running call or transaction, and release their homes. Waiting calls follow them.

        Return how many have left. An actor that stays busy for seconds is not counted, and leaves when it is free.
        Read-only calls wait only for these seconds: the running one may be a long stream, or may wait for them.
        """
        moves = {}
        for reference in references:
            if (cell := self.cells.get(reference)) is not None and cell.epoch and cell.may_run():
                moves[cell] = self._moving.setdefault(cell, cell.loop.create_future())
                cell.move()
        try:
            if moves:
                await asyncio.wait(moves.values(), timeout=_MOVE_PATIENCE)
        finally:
            for cell in moves:
                cell.mailbox.holds_readers = False
                if cell.mailbox.current is not None:
                    cell.let_read(cell.mailbox.current)
        return sum(move.done() for move in moves.values())

    async def reactivate(self, references: Iterable[AddressableReference]) -> None:
        """Deactivate actors, the busy ones after their running call or transaction. They keep their waiting calls."""
        cells = (cell for reference in references if (cell := self.cells.get(reference)) is not None)
        while batch := list(islice(cells, _HOOKS_AT_ONCE)):
            for cell in batch:
                if not (cell.mailbox.is_idle and cell.may_run()):  # without a lease, `on_deactivate` must wait
                    cell.reactivate()
            await self.retire(cell for cell in batch if cell.may_run())

    def _forget(self, cell: Cell) -> None:
        del self.cells[cell.reference]
        self.by_type[cell.reference.addressable_type] -= 1
        move = self._moving.pop(cell, None)
        # A node that drains gives all its homes back together.
        if cell.epoch and not self.keeps_homes and self._ownership.give_up(cell.reference, cell.epoch):
            release = self.spawn(self._release(cell.reference), f"release {cell.reference}")
            if move is not None:
                release.add_done_callback(lambda _: move.set_result(None))
        elif move is not None:
            move.set_result(None)

    async def release_late(self) -> None:
        """Retry the releases of homes that failed earlier."""
        for reference in self._ownership.given_up:
            await self._release(reference)
        if not self.cells and not self._ownership.given_up:
            self.is_busy.clear()

    async def _release(self, reference: AddressableReference) -> None:
        try:
            await self._ownership.release(reference)
        except OrbitError as error:
            _log.debug("= %s is to be released later: %s", quote(str(reference)), error)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a task for an actor, and log its failure."""
        return self._tasks.spawn(work, name)

    async def retire_where(self, is_due: Callable[[Cell], bool]) -> int:
        """Deactivate the idle actors for which `is_due` is true; see `retire`."""
        if self._ownership.permit() is None:
            return 0  # others may run the actors: `give_way` ends them
        return await self.retire(cell for cell in list(self.cells.values()) if cell.mailbox.is_idle and is_due(cell))

    async def leave_where(self, is_due: Callable[[Cell], bool]) -> int:
        """End the actors for which `is_due` is true, each as soon as its calls are done. Return how many."""
        found: list[Cell] = []
        cells = iter(list(self.cells.values()))
        while batch := list(islice(cells, _LOOKED_AT_ONCE)):
            leaving = [cell for cell in batch if is_due(cell)]
            await self.retire(leaving)
            found += leaving
            await asyncio.sleep(0)  # let others run: this takes a second with 100,000 actors
        await asyncio.gather(*(cell.leave() for cell in found if self.cells.get(cell.reference) is cell))
        return len(found)

    async def retire(self, cells: Iterable[Cell]) -> int:
        """Deactivate idle cells, a bounded number at a time, and wait for their hooks. Return how many."""
        retired = 0
        remaining = iter(cells)
        while batch := list(islice(remaining, _HOOKS_AT_ONCE)):
            retired += sum(cell.mailbox.is_idle for cell in batch)
            hooks = [task for cell in batch if (task := cell.retire()) is not None]
            if hooks:
                await asyncio.wait(hooks)
        return retired

    async def retire_all(self) -> int:
        """Deactivate until no actor is left: hooks may call other actors, which activates them."""
        deactivated = 0
        for _ in range(_LAST_ROUNDS):
            for cell in list(self.cells.values()):
                cell.give_up_activation()
            deactivated += await self.retire(list(self.cells.values()))
            if self._tasks.running:
                await asyncio.wait(list(self._tasks.running))  # each is bounded by its hook's time limit
            elif not any(cell.mailbox.is_idle for cell in self.cells.values()):
                return deactivated
        _log.error("actors keep activating each other: %d are left", len(self.cells))
        return deactivated

    async def give_way(self, limit: float = 0.0) -> int:
        """End the actors that this node may not run any more: cut off their calls, deactivate them.

        limit: seconds until other nodes may run them, and so the time for `on_deactivate`. 0: others may run them
        already, so `on_deactivate` is skipped: what it would save is out of date. Returns how many there were.
        """
        lost = {
            reference: cell
            for reference, cell in self.cells.items()
            if cell.epoch and cell.epoch != self._ownership.epoch_of(reference)
        }
        if not lost:
            return 0
        for call in self._in_flight:
            if call.reference in lost:
                call.cut(f"node {self._node_id} may not run the actor any more", LeaseExpired)
        if not limit:
            for cell in lost.values():
                cell.drop()
        leaving = [asyncio.create_task(cell.leave()) for cell in lost.values()]
        _, late = await asyncio.wait(leaving, timeout=max(limit, _CUT_GRACE))
        for cell in lost.values():
            cell.drop()  # no effect on those that have ended
        for task in late:
            task.cancel()
        await asyncio.gather(*leaving, return_exceptions=True)
        for cell in lost.values():
            if self.cells.get(cell.reference) is cell and cell.mailbox.current is not None:
                _log.error("%s was cut off and does not end, while its actor may run elsewhere", cell.mailbox.current)
        return len(lost)

    # ------------------------------------------------------------ inspection

    def count(self, addressable_type: str | None = None) -> int:
        """Return the number of actors active here, of one type or of all."""
        return len(self.cells) if addressable_type is None else self.by_type[addressable_type]

    def snapshot(self, addressable_type: str | None = None, limit: int = 100) -> list[ActorView]:
        """Return at most `limit` of the actors active here, in the order of their activation."""
        cells = (cell for cell in self.cells.values() if addressable_type in (None, cell.reference.addressable_type))
        return [self.view(cell) for cell in islice(cells, limit)]

    def view(self, cell: Cell) -> ActorView:
        """Return an actor as operators see it."""
        mailbox = cell.mailbox
        following: ActorCall | None = mailbox.following
        return ActorView(
            cell.reference,
            mailbox.state.value,
            mailbox.depth,
            cell.calls,
            asyncio.get_running_loop().time() - cell.last_used if mailbox.is_idle else 0.0,
            "" if mailbox.current is None else mailbox.current.method,
            "" if mailbox.holder is None else mailbox.holder.id,
            0.0 if following is None else max(0.0, time.time() - following.waits_since),
        )
