"""The node that an operator's command asks, and the way from there to the other members."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from orbit_lite.rpc import Channel


@dataclass(frozen=True, slots=True)
class Remote:
    """A node to ask.

    timeout: seconds to connect, and for each call that sets none. dial: opens a channel to a URL with that timeout.
    """

    url: str
    timeout: float
    dial: Callable[[str, float], AbstractAsyncContextManager[Channel]]

    def connect(self) -> AbstractAsyncContextManager[Channel]:
        """Open a channel. Raises OrbitError if the node does not answer."""
        return self.dial(self.url, self.timeout)

    def at(self, url: str, timeout: float | None = None) -> Remote:
        """Return another node of the same cluster."""
        return Remote(url, timeout or self.timeout, self.dial)
