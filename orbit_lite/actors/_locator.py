"""Where a call runs: in a cell of this node, which may have to be opened, or on another node.

An actor has one home. Until this node agrees with the directory on it, the call waits.
"""

from __future__ import annotations

import asyncio
import logging

from orbit_lite.actors._ownership import Ownership
from orbit_lite.actors.calls import ActorCall, Stage
from orbit_lite.actors.cell import Cell
from orbit_lite.actors.in_flight import InFlight
from orbit_lite.actors.population import Population
from orbit_lite.actors.registry import ActorRegistry, ActorType
from orbit_lite.actors.routing import Forward, check_names, route
from orbit_lite.errors import AddressableNotFound, ClusterError, Executed, OrbitError, quote
from orbit_lite.model import AddressableReference, NodeId

__all__ = ["Locator"]

_log = logging.getLogger("orbit_lite.actors")

#: Share of a call's time in which it must find its actor.
_SEEKING = 0.5
#: Seconds between checks whether a transaction's call waits for a failover.
_CHECK = 0.05


class Locator:
    """Finds where one node's calls run."""

    def __init__(
        self,
        node_id: NodeId,
        registry: ActorRegistry,
        ownership: Ownership,
        population: Population,
        in_flight: InFlight,
    ) -> None:
        self._node_id = node_id
        self._registry = registry
        self._ownership = ownership
        self._population = population
        self._in_flight = in_flight

    async def seek(self, call: ActorCall, attempts: int) -> Cell | Forward:
        """Return the cell in which the call runs, opened if necessary, or the node to forward it to.

        attempts: how often it was forwarded before.
        """
        check_names(call.reference, call.method)
        actor_type = self._registry.get(call.reference.addressable_type)
        if actor_type is not None:
            call.reference = actor_type.canonical(call.reference, call.method)
        call.enter(Stage.SEEKING)
        try:
            return await self._find_place(call, actor_type, attempts)
        except BaseException as error:
            if call.was_cut() and call.ending is not None:
                raise self._explained(call, call.ending) from error
            raise

    def _explained(self, call: ActorCall, ending: OrbitError) -> OrbitError:
        """Add to the error what the call waited for, if it did not find the actor's home in time."""
        if call.stage is Stage.SEEKING:
            awaited = self._ownership.awaited(call.reference.addressable_type)
            if awaited is not None:
                ending.message += f": {awaited}"
                ending.args = (ending.message,)
        return ending

    async def seek_in_time(self, call: ActorCall, attempts: int) -> Cell | Forward:
        """Like `seek`, but leave the caller time to ask another node: this one may be cut off from the others."""
        deadline, now = call.deadline, asyncio.get_running_loop().time()
        call.deadline = now + (deadline - now) * _SEEKING
        self._in_flight.take_back(call)
        try:
            return await (self.seek if call.transaction is None else self._seek_or_yield)(call, attempts)
        finally:
            call.deadline = deadline

    async def _seek_or_yield(self, call: ActorCall, attempts: int) -> Cell | Forward:
        """Like `seek`, but do not wait for a failover: the call's transaction must release its locks, and run again."""
        loop, ownership = asyncio.get_running_loop(), self._ownership
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            timer = loop.call_later(_CHECK, check)
            is_seeking = call.stage is Stage.SEEKING and ownership.permit() is not None
            if is_seeking and ownership.awaited(call.reference.addressable_type):
                call.cut("it has none yet", ClusterError)

        timer = loop.call_later(_CHECK, check)
        try:
            return await self.seek(call, attempts)
        finally:
            timer.cancel()

    def known_way(self, call: ActorCall, attempts: int) -> Forward | None:
        """Return the node to forward the call to, if we know it without waiting and the actor has no cell here."""
        check_names(call.reference, call.method)
        if (actor_type := self._registry.get(call.reference.addressable_type)) is not None:
            call.reference = actor_type.canonical(call.reference, call.method)
        home = self.other_home(call.reference)
        return None if attempts or home is None or call.reference in self._population.cells else Forward(home, 1)

    def other_home(self, reference: AddressableReference) -> NodeId | None:
        """Return the other node that is the actor's home, if we know it without waiting."""
        home = self._ownership.known_home(reference)
        return None if home == self._node_id else home

    async def _find_place(self, call: ActorCall, actor_type: ActorType | None, attempts: int) -> Cell | Forward:
        is_admitted = False
        while True:
            forward = await self._route(call, actor_type is not None, attempts)
            if forward is not None:
                return forward
            if (cell := self._population.cells.get(call.reference)) is not None:
                return cell
            if actor_type is None:
                raise AddressableNotFound(str(call.reference))
            actor_type.method(call.method)  # else an actor would be activated for nothing
            if not is_admitted:
                is_admitted = True
                if await self._population.slow_down(call):
                    continue  # others may have opened it, or it may live elsewhere now
            if (cell := self._population.open(actor_type, call.reference)) is not None:
                return cell
            call.stage = Stage.CROWDED
            await self._population.make_room()

    async def _route(self, call: ActorCall, is_hosted: bool, attempts: int) -> Forward | None:
        """Return the node to forward the call to; None: run it here, as this node may run the actor now."""
        reference, ownership = call.reference, self._ownership
        while True:
            epoch = ownership.epoch_of(reference)
            cell = self._population.cells.get(reference)
            if epoch is not None and (cell is None or cell.epoch == epoch):
                return None
            if cell is not None and epoch is not None:
                cell.drop()  # other nodes may have run the actor since the cell's epoch
                await self._hand_over(cell, call)
                continue
            try:
                home = await ownership.home_of(reference, was_forwarded=attempts > 0)
            except OrbitError as error:
                error.executed = Executed.NO  # the home lookup may have run, but not the call
                raise
            forward = route(reference, home, self_id=self._node_id, is_hosted=is_hosted, attempts=attempts)
            if forward is not None:
                if cell is not None and not cell.epoch:
                    await self._hand_over(cell, call)  # nothing else ends the cell before the actor lives elsewhere
                return forward
            if ownership.epoch_of(reference) is None:
                raise self._population.not_ours(reference)

    async def _hand_over(self, cell: Cell, call: ActorCall) -> None:
        """End the actor here before it restarts, here or elsewhere."""
        call.refuse_circle()
        _log.debug("= %s is to end here", quote(str(cell.reference)))
        call.stage = Stage.MOVING
        await cell.leave()
        call.stage = Stage.SEEKING
