"""After a server's GOAWAY, send nothing needless while its last replies arrive.

grpcio closes the socket as soon as it has written its last reply, which may still wait in its system's buffer. If
anything arrives then, that system resets the connection and drops the buffer. So one PING or WINDOW_UPDATE of ours
would lose calls that have run. Such frames wait until the server is silent: then it has finished, or it needs them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context

from orbit_lite.http2.connection import Connection as Http2
from orbit_lite.http2.frames import HEAD, PING, SETTINGS, WINDOW_UPDATE

__all__ = ["Hush"]

#: Seconds without input that count as silence, and most seconds that a frame waits.
SILENCE, LONGEST = 0.02, 1.0
#: Most bytes that wait. These are too few acknowledgements to look like a flood.
MOST_BYTES = 512
_MAY_WAIT = frozenset({PING, SETTINGS, WINDOW_UPDATE})


class Hush:
    """Holds back the output of `h2` while it has nothing of a call. flush: sends it, unless `holds`."""

    __slots__ = ("_flush", "_h2", "_is_due", "_loop", "_timer")

    def __init__(self, loop: asyncio.AbstractEventLoop, h2: Http2, flush: Callable[[], None]) -> None:
        self._loop = loop
        self._h2 = h2
        self._flush = flush
        self._timer: asyncio.TimerHandle | None = None
        self._is_due = False

    def holds(self) -> bool:
        """Return whether the output has to wait. If not, the caller must send it."""
        if self._is_due or not _may_wait(self._h2.out):
            self.stop()
            return False
        if self._timer is None:
            self._listen(self._loop.time() + LONGEST)
        return True

    def stop(self) -> None:
        """Stop waiting for silence."""
        self._is_due = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _listen(self, until: float) -> None:
        self._timer = self._loop.call_later(SILENCE, self._look, self._h2.now, until, context=Context())

    def _look(self, heard: float, until: float) -> None:
        # The loop reads before it runs timers, so a slow turn of our own does not look like silence.
        if self._h2.now != heard and self._loop.time() < until:
            self._listen(until)
        else:
            self._is_due = True
            self._flush()


def _may_wait(out: bytearray) -> bool:
    at = 0
    while at < len(out) <= MOST_BYTES and (word := HEAD.unpack_from(out, at)[0]) & 0xFF in _MAY_WAIT:
        at += HEAD.size + (word >> 8)
    return at == len(out)
