"""How a member leaves without costing the cluster an election timeout: at its server's drain, and at its stop.

A draining member has closed its port, so it should not lead. It ends its `while_leading` work, hands over, refuses to
take over, and campaigns late. It leads and works on if no other member can, because its running calls need that.
`core.departure` has the rules on terms, and this module has the timing.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress

from orbit_lite.errors import OrbitError
from orbit_lite.raft.core.departure import insistence
from orbit_lite.raft.core.errors import TransferFailed
from orbit_lite.raft.core.messages import Role
from orbit_lite.raft.core.quorum import is_majority
from orbit_lite.raft.driver import Driver
from orbit_lite.raft.operations import Operations
from orbit_lite.raft.requests import Requests

#: Most seconds to hand over or catch up. The promise is half a second, which must also cover late timers.
_LIMIT = 0.45
#: Seconds between two checks of what has no event: a failed dial, or the successor's first commit.
_POLL = 0.005
#: Most seconds between two hand-overs of a draining leader that has found no successor.
_RETRY = 1.0


class Ports:
    """The servers that listen for a node. The node drains when the last of them does.

    Attributes:
        departure: None until the node has started.
        has_opened: whether any server has listened. grpclib's server, which has no drain, does not count.
    """

    def __init__(self) -> None:
        self.departure: Departure | None = None
        self.has_opened = False
        self._listening: set[object] = set()

    def opened(self, server: object) -> None:
        self.has_opened = True
        self._listening.add(server)
        if self.departure is not None:
            self.departure.resume()

    async def closing(self, server: object, grace: float) -> None:
        self._listening.discard(server)
        if self.departure is not None and not self._listening:
            await self.departure.drain(grace)

    def closed(self, server: object) -> None:
        self._listening.discard(server)


class Departure:
    """Hands the leadership over when a running node drains or stops. A follower catches up before it stops."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._core = driver.core
        self._draining: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._has_tried = asyncio.Event()  # set once the drain's first hand-over has ended
        self._asked_at = -math.inf  # see `_deadline`
        self._asked_in_term = 0

    async def drain(self, grace: float) -> None:
        """Avoid leading until `resume`. Return when the node's port may close, after `grace` seconds at the latest."""
        driver = self._driver
        if not driver.is_running or driver.is_stopping:
            return
        if self._draining is None:
            self._core._set_draining(True, driver.now())
            self._has_tried.clear()
            self._draining = driver.spawn(self._keep_handing_over())
        if self._may_lead():
            with suppress(TimeoutError):
                async with asyncio.timeout(min(grace, _LIMIT + driver.work_calls.longest_wait)):
                    await self._has_tried.wait()

    def resume(self) -> None:
        """Let the node lead as any other, because a server listens for it again."""
        if self._draining is not None and not self._driver.is_stopping:
            self._draining.cancel()
            self._draining = None
            self._core._set_draining(False, self._driver.now())
            self._driver.work_calls.resume()

    async def leave(self) -> None:
        """Refuse new proposals, hand over or catch up, and halt the driver. Do nothing if neither is possible.

        Cancelling this call halts the driver at once. But if the leader's work is the caller, the stop itself cancels
        the call, so the hand-over goes on.
        """
        driver = self._driver
        is_called_by_work = driver.work_calls.note_stop()
        hands_over = self._may_lead()
        if self._stopping is None and driver.is_running and (hands_over or self._is_follower()):
            if self._draining is not None:
                self._draining.cancel()
            self._core._set_draining(True, driver.now())
            driver.begin_stop()
            self._stopping = driver.spawn(self._end_work_and_hand_over() if hands_over else self.catch_up())
            self._stopping.add_done_callback(lambda _: driver.halt())
        if self._stopping is not None:
            try:
                await asyncio.wait([self._stopping])
            finally:
                if not is_called_by_work:
                    driver.halt()

    def _may_lead(self) -> bool:
        """Return whether this node leads, or is about to, because the leader has handed over to it."""
        return self._core.role is Role.LEADER or self._core.is_transfer_target

    def _is_follower(self) -> bool:
        """Return whether another node leads, or is about to."""
        return self._core.leader not in (None, self._core.node_id) or self._awaits_winner()

    async def _keep_handing_over(self) -> None:
        """Hand over whenever this node leads: a member that restarts during the drain cannot forward to it."""
        driver = self._driver
        failed_in_term = 0
        while driver.is_running:
            if self._may_lead():
                if self._core.term != failed_in_term:  # else each try would cancel the work again
                    await driver.work_calls.end()
                await self._hand_over()
                if self._core.role is Role.LEADER:  # the running calls may wait for the leader's work
                    failed_in_term = self._core.term
                    driver.work_calls.resume()
            self._has_tried.set()
            await driver.changes.wait(min(self._core.config.election_timeout_min, _RETRY))

    async def catch_up(self) -> None:
        """On a follower, try once to get every acknowledged write, so that the store can be backed up."""
        driver = self._driver
        if driver.is_caught_up or not self._is_follower():
            return
        deadline = driver.now() + _LIMIT
        while self._awaits_winner() and driver.now() < deadline:
            await driver.changes.wait(_POLL)
        with suppress(OrbitError):
            await Requests(driver).read(deadline)
            driver.is_caught_up = True

    def _awaits_winner(self) -> bool:
        """Return whether this node waits for the winner of an election, as just after a hand-over."""
        core = self._core
        return core.role is Role.FOLLOWER and core.leader is None and core.term > core.log.last_term

    async def _end_work_and_hand_over(self) -> None:
        await self._driver.work_calls.end()
        await self._hand_over()
        if not self._may_lead():
            await self._driver.in_thread(lambda: None)  # the vote for the successor is answered once it is saved

    async def _hand_over(self) -> None:
        """Try once to let another voter lead. A leader that finds no successor leads on."""
        driver, core = self._driver, self._core
        deadline = self._deadline()
        while self._awaits_votes() and driver.now() < deadline:
            await driver.changes.wait(_POLL)
        if core.role is not Role.LEADER or driver.now() >= deadline:
            return
        operations = Operations(driver, is_leaving=True)
        try:
            await operations.transfer(None, deadline)
        except TransferFailed:
            if driver.is_stopping:
                await self._insist(operations, deadline)
        except OrbitError:
            return  # another node leads by now, or this node has left consensus
        else:
            # A proxy dials only now, so the port must stay open for a moment.
            while not driver.is_stopping and not self._follows_successor() and driver.now() < deadline:
                await driver.changes.wait(_POLL)

    def _follows_successor(self) -> bool:
        """Return whether the successor's first entry has arrived, and then the heartbeat that commits it."""
        core = self._core
        return core.log.term(core.commit) == core.term

    def _awaits_votes(self) -> bool:
        """Return whether this node campaigns, and can reach enough voters to win."""
        core = self._core
        voters = core.configuration.voters
        return core.role is Role.CANDIDATE and is_majority(voters, set(voters) - self._driver.troubles.errors.keys())

    def _deadline(self) -> float:
        """Return when a hand-over that begins now must end.

        The hand-overs of a term share one limit while no voter answers, so that a stop does not wait again.
        """
        core = self._core
        voters = () if core.leadership is None else core.leadership.voters
        if core.term != self._asked_in_term or any(voter.last_contact >= self._asked_at for voter in voters):
            self._asked_at = self._driver.now()
            self._asked_in_term = core.term
        return self._asked_at + _LIMIT

    async def _insist(self, operations: Operations, deadline: float) -> None:
        """Make a voter campaign although it drains, because this leader stops and has found no other successor."""
        for voter in operations.refusers:
            if (sent := insistence(self._core, voter)) is None:
                return
            with suppress(Exception):  # a timeout, or whatever a user's transport raises
                async with asyncio.timeout_at(deadline):
                    await self._driver.exchange.ask(sent)
                return
