"""The flight recorder: the last events of one node, in memory.

It costs nothing until something changes: calls are not events. Each event has the node's term and its last committed
entry, which are comparable across nodes. So the events of several nodes can be put in order whatever their clocks say.
"""

from __future__ import annotations

import heapq
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import repeat

from orbit_lite.errors import quote
from orbit_lite.telemetry.logs import Listener, RepeatFilter, text_of

#: Events that a node keeps, and characters of each.
_KEPT = 2_000
_LONGEST = 500


@dataclass(frozen=True, slots=True)
class Event:
    """One event in a node's flight recorder.

    Attributes:
        at: Unix time.
        term: the node's Raft term at that moment; 0 without consensus.
        index: the index of the node's last committed entry at that moment; 0 without consensus.
    """

    at: float
    term: int
    index: int
    text: str


class Recorder(Listener):
    """Keeps a node's latest events in memory: those from `note`, and the library's log lines above the debug level.

    Attributes:
        position: returns the current Raft term, and the index of the last committed entry.
    """

    def __init__(self) -> None:
        super().__init__()
        self.position: Callable[[], tuple[int, int]] = lambda: (0, 0)
        self._events: deque[Event] = deque(maxlen=_KEPT)
        self._repeats = RepeatFilter(burst=3)

    @property
    def events(self) -> tuple[Event, ...]:
        """The last events, the oldest first."""
        return tuple(self._events)

    def note(self, text: str) -> None:
        """Record an event at the current time."""
        self._events.append(Event(time.time(), *self.position(), quote(text, _LONGEST)))

    def emit(self, record: logging.LogRecord) -> None:
        """Record a log line as an event, without its traceback.

        Frequent repeats of a line are recorded only as a count, so that they do not push other events out of the
        recorder.
        """
        is_told = record.name == "orbit_lite.raft" and record.levelno == logging.INFO  # consensus notes its changes
        if record.levelno > logging.DEBUG and not is_told:
            passes = self._repeats.filter(record)
            for line in (*self._repeats.due(), *([record] if passes else [])):
                self.note(f"{line.levelname.lower()}: {text_of(line)}")

    def listen(self) -> None:
        """Start recording log lines."""
        logging.getLogger("orbit_lite").addHandler(self)

    def close(self) -> None:
        """Stop recording log lines. The events that are already recorded can still be read."""
        logging.getLogger("orbit_lite").removeHandler(self)
        super().close()


def merge(recordings: Mapping[str, Iterable[Event]]) -> Iterator[tuple[str, Event]]:
    """Merge the recorded events of several nodes into one timeline, and yield each event with its node's name.

    Events are ordered by the Raft term and the commit index that their node had at the time. Timestamps only break
    ties. The events of one node always keep their order.
    """
    named = (zip(repeat(name), events) for name, events in recordings.items())
    yield from heapq.merge(*named, key=_key)


def _key(item: tuple[str, Event]) -> tuple[int, int, float]:
    _, event = item
    return event.term, event.index, event.at
