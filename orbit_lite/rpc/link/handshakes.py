"""Limits a server's pending TLS handshakes, which any peer can start.

Each has a deadline. If there are too many, the host with the most loses its oldest. Together they get only a share of
the event loop, because one costs about a millisecond, as much as 50 calls.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from typing import Protocol

__all__ = ["Handshakes"]

#: Seconds that handshakes may take in one turn of the loop. A step that has begun runs to completion.
SHARE = 0.002


class Shaking(Protocol):
    """A transport in its handshake."""

    @property
    def host(self) -> str: ...

    def step(self) -> None:
        """Continue with the data that the peer has sent."""
        ...

    def give_up(self, reason: str) -> None: ...


class Handshakes:
    """All handshakes of a server. timeout: seconds for each; most: how many may be open at once."""

    def __init__(self, timeout: float, most: int) -> None:
        self._timeout = timeout
        self._most = most
        self._open: dict[Shaking, float] = {}  # with the time when each must have ended; sorted by that
        self._hosts = Counter[str]()  # how many of `_open` each has
        self._waiting: dict[str, deque[Shaking]] = {}  # by host; one of each takes its turn
        self._turn: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, one: Shaking) -> None:
        """Note a new connection. If there are too many, drop the oldest of the host with the most."""
        loop = asyncio.get_running_loop()
        self._open[one] = loop.time() + self._timeout
        self._hosts[one.host] += 1
        if len(self._open) > self._most:
            greediest = max(self._hosts, key=self._hosts.__getitem__)
            next(other for other in self._open if other.host == greediest).give_up("too many handshakes are open")
        if self._timer is None:
            self._timer = loop.call_later(self._timeout, self._end_late)

    def end(self, one: Shaking) -> None:
        """Forget a handshake, which has succeeded or failed."""
        if self._open.pop(one, None) is not None:
            self._hosts[one.host] -= 1
            if not self._hosts[one.host]:
                del self._hosts[one.host]

    def wait(self, one: Shaking) -> None:
        """Queue the next step of a handshake. Call this once for all data that has arrived."""
        self._waiting.setdefault(one.host, deque()).append(one)
        if self._turn is None:
            self._turn = asyncio.get_running_loop().call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._turn = None
        loop = asyncio.get_running_loop()
        end = loop.time() + SHARE
        while self._waiting:
            host = next(iter(self._waiting))
            line = self._waiting.pop(host)
            one = line.popleft()
            if line:
                self._waiting[host] = line
            if one in self._open:
                one.step()
            if self._waiting and loop.time() >= end:
                self._turn = loop.call_soon(self._take_turn)
                return

    def _end_late(self) -> None:
        self._timer = None
        loop = asyncio.get_running_loop()
        while self._open:
            one, due = next(iter(self._open.items()))
            if due > loop.time():
                self._timer = loop.call_at(due, self._end_late)
                return
            one.give_up(f"the handshake took longer than {self._timeout:g} s")

    def close(self) -> None:
        """Abort all handshakes."""
        for handle in (self._turn, self._timer):
            if handle is not None:
                handle.cancel()
        for one in list(self._open):
            one.give_up("the server was closed")
