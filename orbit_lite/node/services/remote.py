"""The address and connection settings with which an operator's command reaches a node and its fellow members."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from orbit_lite.rpc import Channel


@dataclass(frozen=True, slots=True)
class Remote:
    """Describes how the command-line tool connects to one node.

    Attributes:
        timeout: the time limit in seconds for connecting, and for each call that has no timeout of its own.
        dial: opens a channel, given a URL and that timeout.
    """

    url: str
    timeout: float
    dial: Callable[[str, float], AbstractAsyncContextManager[Channel]]

    def connect(self) -> AbstractAsyncContextManager[Channel]:
        """Open a channel. Raises OrbitError if the node does not answer."""
        return self.dial(self.url, self.timeout)

    def at(self, url: str, timeout: float | None = None) -> Remote:
        """Return a `Remote` for another node of the same cluster, which connects in the same way."""
        return Remote(url, timeout or self.timeout, self.dial)
