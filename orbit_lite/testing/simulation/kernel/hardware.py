"""Draws the speeds of a run's links and disks. Slow hardware stays slow, so some node is always behind.

Requests wait in the queue of their link, and answers pass it. In Raft's simulator, entries and snapshots count with
their sizes, and heartbeats and votes pass the queue. In the actors' simulator, entries count with their sizes, too. All
other requests count as 200 bytes.
"""

from __future__ import annotations

from math import inf

from orbit_lite.testing.simulation.kernel.world import World

#: Share of the runs whose links have a rate, and whose disks differ.
_SLOW_SHARE = 0.25
#: Bytes a second. Simulated messages are tiny, so only thin links make them wait.
_RATES = 25_000.0, 125_000.0, 1_250_000.0
#: Seconds that a disk adds to each write.
_DISK_DELAYS = 0.0, 0.005, 0.02


class Hardware:
    """The speeds of the links and disks in one run, drawn from its seed.

    Attributes:
        is_ideal: whether the run has unlimited links and equal disks.
        rate: the bytes that each link sends in a second, for `Network.rate`.
    """

    def __init__(self, world: World, *, is_ideal: bool = False) -> None:
        self._world = world
        random = world.stream("hardware")
        self.is_ideal = is_ideal or random.random() >= _SLOW_SHARE
        self.rate = inf if self.is_ideal else random.choice(_RATES)

    def disk_delay(self, host: str) -> float:
        """Return the seconds that a host's disk adds to each write. The delay stays the same when the host restarts."""
        return 0.0 if self.is_ideal else self._world.stream(f"disk of {host}").choice(_DISK_DELAYS)
