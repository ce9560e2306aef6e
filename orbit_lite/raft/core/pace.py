"""Measures how fast a node applies entries, and derives how far the cluster may commit ahead of this node.

Each node reports that *commit limit* to the leader, which commits only what the limits of a majority allow. So slow
state machines delay the writers, and not the next failover. Entries still travel and are stored at full speed.

A node sets no limit while it restores a snapshot or replays its log. Suddenly slower commands can exceed it once.
"""

from __future__ import annotations

from dataclasses import dataclass

from orbit_lite.raft.core.state import LARGEST_INDEX

#: New entries that a node allows for each entry that it applies, however far behind it is. So a member that has missed
#: entries slows the writers down without stopping them, and still catches up.
_SHARE_WHILE_BEHIND = 0.5


@dataclass(slots=True)
class Pace:
    """The speed of applying, over the current slice of time and the previous slice.

    Attributes:
        max_lag: the seconds of applying by which commits may be ahead: `election_timeout_min`.
    """

    max_lag: float
    _entries: int = 0
    _seconds: float = 0.0
    _previous_entries: int = 0
    _previous_seconds: float = 0.0
    _earned_index: float = 0.0  # see `_SHARE_WHILE_BEHIND`

    def record(self, entries: int, seconds: float, commit: int) -> None:
        """Note that applying some entries took `seconds`, while the commit index was `commit`."""
        self._entries += entries
        self._seconds += seconds
        self._earned_index = max(self._earned_index, commit) + entries * _SHARE_WHILE_BEHIND

    def end_slice(self) -> None:
        """Begin to measure a new slice, and forget the slice before the one that has ended."""
        self._previous_entries = self._entries
        self._previous_seconds = self._seconds
        self._entries = 0
        self._seconds = 0.0

    def commit_limit(self, applied: int) -> int:
        """Return the last entry that may be committed, which is always after the entry `applied`."""
        # The cap keeps one pause of the process from throttling the quick entries after it.
        seconds = min(self._seconds + self._previous_seconds, self.max_lag / 2)
        if seconds <= 0:
            return LARGEST_INDEX
        entries = self._entries + self._previous_entries
        return int(max(applied + entries * self.max_lag / seconds, self._earned_index))
