"""The planned stop of a simulated node: it drains, hands the leadership over, and ends."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from orbit_lite.model import NodeId
from orbit_lite.raft.core.state import Leadership
from orbit_lite.testing.simulation.node import SimulatedNode

#: Seconds between two looks at the node's role.
_POLL = 0.02
#: Most seconds for the hand-over at the stop.
_LIMIT = 0.45


class Departure:
    """Drains a running node from now on, and then stops it. A crash of the node ends the departure.

    Args:
        seconds: how long the node drains before its stop begins.
        is_called_off: returns whether the node should stay after all.
    """

    def __init__(self, node: SimulatedNode, seconds: float, is_called_off: Callable[[], bool]) -> None:
        self._node = node
        self._stop_at = node.world.now + seconds
        self._is_called_off = is_called_off
        self._asked: set[tuple[int, NodeId]] = set()  # each voter with the term in which it was asked
        self._has_insisted = False
        node.set_draining(True)
        node.process.call_later(_POLL, self._look)

    def _look(self) -> None:
        node = self._node
        leadership, now = node.core.leadership, node.world.now
        if self._is_called_off():
            node.set_draining(False)
        elif now >= self._stop_at + (0.0 if leadership is None else _LIMIT):
            node.kill("stops")
        else:
            node.process.call_later(_POLL, self._look)
            if leadership is not None and leadership.voters:
                self._hand_over(leadership, is_stopping=now >= self._stop_at)

    def _hand_over(self, leadership: Leadership, *, is_stopping: bool) -> None:
        """Ask the best voter that was not asked yet. At the stop, insist as soon as the core allows it."""
        node, term = self._node, self._node.core.term
        voters = sorted(leadership.voters, key=attrgetter("match_index"), reverse=True)
        unasked = [voter.node_id for voter in voters if (term, voter.node_id) not in self._asked]
        if unasked and leadership.transfer is None:
            self._asked.add((term, unasked[0]))
            node.world.coverage["hand-over in a drain"] += 1
            node.transfer(unasked[0])
        elif is_stopping and not self._has_insisted:
            self._has_insisted = node.insist(voters[0].node_id)
