"""Reads the clocks of a few other members, so that they can outvote this node's; see `Clock`."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from orbit_lite._base.background import Tasks
from orbit_lite.actors.scheduled.clock import TOLERANCE_MS, Clock, Reading, monotonic_ms
from orbit_lite.errors import OrbitError
from orbit_lite.model import Directory, NodeId
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.node.part import Part
from orbit_lite.raft.driver import unix_ms
from orbit_lite.rpc import ConnectionPool, Unimplemented

_log = logging.getLogger("orbit_lite.node")

#: Members that a node asks. With its own clock, they outvote two wrong ones.
_PEERS: Final = 4
#: Seconds between two readings of a clock.
_INTERVAL: Final = 15.0
#: Seconds between two looks at our own clock and at the members, and for a member to connect and answer.
_LOOK, _PATIENCE = 1.0, 3.0
#: Seconds for which the reading of a silent member counts.
_KEPT: Final = 600.0


@dataclass(eq=False, repr=False)
class Timekeeper:
    """Regularly asks a few other members for their time, and passes the answers to the node's `Clock`.

    The attribute `part` is the component of the node that starts and stops this work.
    """

    _node_id: NodeId
    _clock: Clock
    _directory: Directory
    _pool: ConnectionPool
    #: Returns the addresses of this node's Raft followers. After an outage, the directory may not know them.
    _followers: Callable[[], Mapping[NodeId, str]]

    def __post_init__(self) -> None:
        self._answered: dict[NodeId, float] = {}  # when, by the loop's clock
        self._own_base = unix_ms() - monotonic_ms()
        self._is_outvoted = False
        self._tasks = Tasks()
        self.part = Part("clock", start=self._start, close=self._tasks.cancel)

    def _start(self) -> None:
        self._tasks.spawn(self._run(), "read the members' clocks")

    async def _run(self) -> None:
        while True:
            peers = self._peers()
            await self._read(peers)
            if self._peers() == peers:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_LOOK):
                        await self._directory.next_change()

    async def catch_up(self) -> None:
        """Wait until at least half of the members that this node asks for their time have answered.

        If too few have answered so far, ask the others now. Stop waiting once all these requests have ended, even if
        too many of them have failed or timed out.
        """
        peers = self._peers()
        unknown = peers.keys() - self._answered
        if 2 * len(unknown) > len(peers):
            asking = {self._tasks.spawn(self._ask(name, peers[name]), "read a clock") for name in unknown}
            while asking and 2 * len(peers.keys() - self._answered) > len(peers):
                _, asking = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)

    def _peers(self) -> dict[NodeId, str]:
        """Return the members to ask, with their URLs: the next few after this node in the order of ids.

        This way no node is asked by all the others.
        """
        up = {view.node.id: view.node.url for view in self._directory.members() if view.reachable}
        urls = {name: url for name, url in {**self._followers(), **up}.items() if url and name != self._node_id}
        chosen = sorted(urls, key=lambda name: (name not in up, name < self._node_id, name))[:_PEERS]
        return {name: urls[name] for name in chosen}

    async def _read(self, peers: Mapping[NodeId, str]) -> None:
        """Ask each of `peers` for its time, unless it has answered recently.

        If this node's wall clock has jumped since the last call, ask all of them, because their clocks may have jumped,
        too.
        """
        now, base = asyncio.get_running_loop().time(), unix_ms() - monotonic_ms()
        since = math.inf if abs(base - self._own_base) > TOLERANCE_MS else now - _INTERVAL
        self._own_base = base
        due = [name for name in peers if self._answered.get(name, -math.inf) < since]
        await asyncio.gather(*(self._ask(name, peers[name]) for name in due))
        newest = sorted(self._answered.items(), key=lambda answer: answer[1])[-_PEERS:]
        self._answered = {name: at for name, at in newest if now - at < _KEPT}
        self._clock.readings = {name: one for name, one in self._clock.readings.items() if name in self._answered}
        self._report()

    async def _ask(self, name: NodeId, url: str) -> None:
        """Ask one member for its time, and record the answer.

        The request uses a connection of its own, so that tracing, circuit breakers and queued calls do not affect it.
        """
        try:
            async with asyncio.timeout(_PATIENCE), self._pool.reserve(url) as channel:
                await channel.connect()
                asked = monotonic_ms()
                found = await DiagnosisClient(channel).examine(thoroughly=False)
                error = (monotonic_ms() - asked + 1) // 2
        except Unimplemented:
            pass  # an Orbit-RS node
        except (OrbitError, TimeoutError):
            return
        else:
            if found.node_id == str(name) and math.isfinite(found.now):
                reading = Reading(int(found.now * 1000) - asked - error, error)
                self._clock.readings = {**self._clock.readings, name: reading}
        self._answered[name] = asyncio.get_running_loop().time()

    def _report(self) -> None:
        ahead = unix_ms() - self._clock.now()
        was_outvoted, self._is_outvoted = self._is_outvoted, abs(ahead) > 4 * TOLERANCE_MS
        if self._is_outvoted and not was_outvoted:
            _log.warning(
                "the clock of %s is %.0f s %s the other members', so scheduled calls and workflows go by theirs. "
                "Let the system keep it right: `timedatectl set-ntp true`",
                self._node_id,
                abs(ahead) / 1000,
                "ahead of" if ahead > 0 else "behind",
            )
