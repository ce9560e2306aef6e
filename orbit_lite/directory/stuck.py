"""Remembers which actors' methods block the event loops of other nodes, so that those actors do not start twice.

There is no I/O here. Times are seconds of this node's monotonic clock.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from orbit_lite.model import AddressableReference, NodeId

#: Seconds after a stuck node's last report in which its actors start nowhere else, and the most actors in a report.
HOLD: Final = 3.0
MOST_HELD: Final = 64


class StuckReports:
    """Keeps each node's latest report of the actors whose methods block its event loop."""

    def __init__(self) -> None:
        self._reports: dict[NodeId, tuple[float, frozenset[AddressableReference]]] = {}

    def note(self, node_id: NodeId, actors: Iterable[AddressableReference], now: float) -> None:
        """Record a node's report that methods of these actors block its event loop, replacing its earlier report."""
        self._reports = {other: report for other, report in self._reports.items() if self.actors(other, now)}
        self._reports[node_id] = now, frozenset(sorted(actors)[:MOST_HELD])

    def actors(self, node_id: NodeId, now: float) -> frozenset[AddressableReference]:
        """Return the actors that the node has reported as stuck; none if its report is older than `HOLD` seconds."""
        report = self._reports.get(node_id)
        return report[1] if report is not None and now - report[0] < HOLD else frozenset()

    def nodes(self, actor: AddressableReference, now: float) -> list[NodeId]:
        """Return the nodes that have recently reported that a method of this actor blocks their event loop."""
        return [node_id for node_id in self._reports if actor in self.actors(node_id, now)]
