"""Look a host name up, and connect to the first of its addresses that answers (RFC 8305).

If the first name server is dead, each lookup takes longer than a dial may. So a lookup goes on when its caller gives
up, and the next caller takes it over. Nothing else is cached.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from contextvars import Context
from itertools import zip_longest
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from orbit_lite._base.runtime.host import resolve_if_threadless
from orbit_lite._base.runtime.loop_hooks import cancel_before_close
from orbit_lite._base.runtime.outcomes import future_of

#: Seconds before the next address of a name is tried in parallel (RFC 8305 §5).
ATTEMPT_DELAY = 0.25
#: Seconds for which a lookup waits for its next caller: longer than a channel waits between two dials.
KEPT_TIME = 150.0


class SocketAddress(NamedTuple):
    """One address of a host name.

    Attributes:
        target: the argument of `socket.connect`, which begins with the host.
    """

    family: int
    target: tuple[Any, ...]


async def _look_up(host: str | None, port: int | None) -> Sequence[tuple[Any, ...]]:
    try:
        return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except RuntimeError:  # executors take no work once the main thread has ended, as in an `atexit` handler
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)


class _Lookup:
    """A DNS lookup that is running, or has a result that no caller has fetched yet.

    The dict `_lookups` refers to it only weakly. The lookup's own timer holds a strong reference, which keeps it
    from being garbage collected for `KEPT_TIME` seconds.
    """

    def __init__(self, key: object, host: str | None, port: int | None) -> None:
        loop = asyncio.get_running_loop()
        self._key = key
        self._timer = loop.call_later(KEPT_TIME, self.forget, context=Context())
        self.task = cancel_before_close(future_of(_look_up(host, port), name=f"look up {host}", context=Context()))
        self.task.add_done_callback(self._forget_failure)

    def _forget_failure(self, _: object) -> None:
        if self.task.cancelled() or self.task.exception() is not None:
            self.forget()

    def forget(self) -> None:
        self._timer.cancel()
        if _lookups.get(self._key) is self:
            del _lookups[self._key]


#: By the id of the event loop, the host and the port.
_lookups: WeakValueDictionary[object, _Lookup] = WeakValueDictionary()


async def addresses_of(host: str | None, port: int | None) -> list[SocketAddress]:
    """Return the addresses of a name, in the order that the system prefers. Raises OSError."""
    if hosts := resolve_if_threadless(host):
        return [SocketAddress(socket.AF_INET6 if ":" in ip else socket.AF_INET, (ip, port)) for ip in hosts]
    key = id(asyncio.get_running_loop()), host, port
    lookup = _lookups[key] = _lookups.get(key) or _Lookup(key, host, port)
    await asyncio.wait([lookup.task])
    lookup.forget()
    return [SocketAddress(family, target) for family, *_, target in lookup.task.result()]


async def connect_to_any(addresses: Sequence[SocketAddress]) -> socket.socket:
    """Return a socket that is connected to one of the addresses. Raises OSError."""
    untried = _alternate_families(addresses)
    sockets: list[socket.socket] = []
    running: set[asyncio.Future[socket.socket]] = set()
    errors: list[OSError] = []

    async def connect(address: SocketAddress) -> socket.socket:
        opened = socket.socket(address.family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        sockets.append(opened)
        opened.setblocking(False)
        await asyncio.get_running_loop().sock_connect(opened, address.target)
        return opened

    def close_losers(_: object) -> None:
        for loser in sockets:
            loser.close()

    try:
        while untried or running:
            if untried:
                running.add(cancel_before_close(future_of(connect(untried.pop(0)))))
            delay = ATTEMPT_DELAY if untried else None
            done, _ = await asyncio.wait(running, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                running.remove(attempt)
                try:
                    winner = attempt.result()
                except OSError as error:
                    errors.append(error)
                else:
                    sockets.remove(winner)
                    return winner
    except GeneratorExit:  # the loop will not run again
        close_losers(None)
        raise
    finally:
        for attempt in running:
            attempt.cancel()
        # Not earlier, since the event loop watches a socket until its attempt has ended.
        asyncio.gather(*running, return_exceptions=True).add_done_callback(close_losers)
    if len({error.errno for error in errors}) == 1:
        raise errors[0]
    raise OSError(", ".join(map(str, errors)) or "the name has no address")


def _alternate_families(addresses: Sequence[SocketAddress]) -> list[SocketAddress]:
    """Order the addresses so that IPv6 and IPv4 alternate, since a whole family may be unreachable."""
    preferred = [address for address in addresses if address.family == addresses[0].family]
    others = [address for address in addresses if address.family != addresses[0].family]
    return [address for pair in zip_longest(preferred, others) for address in pair if address is not None]
