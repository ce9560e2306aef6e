"""Tracks the progress of the snapshots and states that a node sends and receives, for its log, metrics and `status`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Final, Literal, TypeAlias

from orbit_lite._base.text import megabytes, share_of
from orbit_lite.model import NodeId
from orbit_lite.telemetry.metrics import Sample

_log = logging.getLogger("orbit_lite.raft")

Direction: TypeAlias = Literal["sends", "receives"]

#: Seconds between two lines of the log about one transfer.
_LOG_INTERVAL = 5.0
#: Seconds without a chunk after which the transfer of a snapshot counts as given up.
_MAX_SILENCE: Final = 30.0


class Meter:
    """Counts and logs the progress of one transfer of a snapshot or of a state machine's state.

    Attributes:
        done: the bytes transferred so far.
        total: the size of the whole transfer; 0 while it is unknown.
        told: the progress text that was logged last; empty before the first bytes.
    """

    def __init__(self, node_id: NodeId, direction: Direction, subject: str) -> None:
        self.direction = direction
        self.subject = subject
        self.done = 0
        self.total = 0
        self.told = ""
        self._node_id = node_id
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        self._moved = self._began
        self._logged = self._began

    @property
    def silence(self) -> float:
        """The seconds since the transfer last made progress."""
        return self._now() - self._moved

    @property
    def progress(self) -> str:
        """The progress of the transfer, as text for people."""
        return share_of(self.done, self.total)

    def advance(self, size: int, total: int) -> None:
        """Count `size` more bytes. Log the progress at the first call, and then every few seconds.

        Args:
            total: the size of the whole transfer, or 0 if it is unknown.
        """
        self.done += size
        self.total = max(total, self.done) if total else 0
        self._moved = self._now()
        if not self.told or self._moved - self._logged >= _LOG_INTERVAL:
            self._logged = self._moved
            self.told = self.progress
            _log.info("node %s %s %s: %s", self._node_id, self.direction, self.subject, self.told)

    def end(self, problem: str = "") -> None:
        """Log the outcome of the transfer, if any bytes were transferred.

        Args:
            problem: why the transfer is incomplete; empty if it succeeded.
        """
        if not self.told:
            return
        if problem:
            _log.info(
                "node %s no longer %s %s, after %s: %s",
                self._node_id,
                self.direction,
                self.subject,
                self.progress,
                problem,
            )
        else:
            verb = "sent" if self.direction == "sends" else "received"
            seconds = self._now() - self._began
            _log.info(
                "node %s has %s %s: %s in %.1f s", self._node_id, verb, self.subject, megabytes(self.done), seconds
            )


class Meters:
    """The progress meters of all transfers that are under way on one node. Use them only in the event loop."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._meters: dict[int, Meter] = {}  # by the lowest number that was free, so that metrics have few labels
        self._chunked: dict[Hashable, int] = {}  # the numbers of the snapshots' transfers

    @contextmanager
    def measure(self, direction: Direction, subject: str) -> Iterator[Meter]:
        """Yield a meter for one transfer, which appears in the log and the metrics while the block runs.

        Args:
            subject: the thing that is transferred, in words that can follow "the node sends".
        """
        number = self._add(direction, subject)
        try:
            yield self._meters[number]
        except BaseException as error:
            self._meters.pop(number).end(str(error) or "it was cancelled")
            raise
        self._meters.pop(number).end()

    def note_chunk(self, direction: Direction, subject: str, offset: int, size: int, total: int) -> None:
        """Record one chunk in the progress of a snapshot's transfer. A snapshot of a single chunk is not shown.

        Raft does not report an abandoned transfer, so a transfer without a chunk for `_MAX_SILENCE` seconds is dropped.
        """
        self._drop_silent()
        key = direction, subject
        if key not in self._chunked:
            if offset + size >= total:
                return
            self._chunked[key] = self._add(direction, subject)
        meter = self._meters[self._chunked[key]]
        meter.done = offset
        meter.advance(size, total)
        if meter.done >= total:
            self._meters.pop(self._chunked.pop(key)).end()

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics of each transfer: the bytes so far, and the total size if that is known."""
        self._drop_silent()
        for number, meter in self._meters.items():
            labels = {"transfer": str(number), "direction": meter.direction, "subject": meter.subject}
            yield Sample("orbit_transfer_done_bytes", float(meter.done), labels)
            if meter.total:
                yield Sample("orbit_transfer_size_bytes", float(meter.total), labels)

    def _add(self, direction: Direction, subject: str) -> int:
        number = next(number for number in count(1) if number not in self._meters)
        self._meters[number] = Meter(self._node_id, direction, subject)
        return number

    def _drop_silent(self) -> None:
        for key, number in list(self._chunked.items()):
            if self._meters[number].silence > _MAX_SILENCE:
                del self._chunked[key]
                self._meters.pop(number).end("no further chunk has followed")
