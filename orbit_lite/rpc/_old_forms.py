"""Deprecated functions and arguments of `orbit_lite.rpc`, which keep programs for earlier releases working."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Channel, ConnectionPool, Endpoint, TransportConfig
from orbit_lite.rpc.context import call_deadline

__all__ = ["WithOwnTarget", "call_deadline", "connection_pool"]


class WithOwnTarget:
    """Wraps a channel for one call, and gives that call a private copy of the channel's settings (its `Target`)."""

    def __init__(self, caller: Any) -> None:
        self._caller = caller
        self.target = copy.copy(caller.target)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._caller, name)


def wrapped_method(handler: Callable[..., object]) -> None:
    """Always return None. This deprecated function remains only so that existing callers keep working.

    To those callers, None means that they must call `handler` directly.
    """


def connection_pool(
    new: Callable[..., None],
    self: ConnectionPool,
    config: TransportConfig | None = None,
    *,
    channel_factory: Callable[[Endpoint, TransportConfig], Channel] | None = None,
    **others: Any,
) -> None:
    """Initialise a `ConnectionPool` whose creator has passed the deprecated argument `channel_factory`.

    Whenever the pool needs a new connection, it calls the factory to get a channel. It then connects with that
    channel's address, TLS and settings.

    Args:
        new: the regular `ConnectionPool.__init__`, which gets all arguments except `channel_factory`.
    """
    warn("ConnectionPool(channel_factory=)", "pass ssl=, metadata= and interceptors= to the pool")
    new(self, config, **others)
    if channel_factory is None:
        return
    hold = self.hold

    def hold_with_factory(endpoint: Endpoint) -> Any:
        known = hold(endpoint)

        def dial(on_leave: Any = None) -> Any:
            channel: object = channel_factory(endpoint, self.config)
            if not isinstance(channel, Channel):
                raise ConfigurationError(f"channel_factory must return a Channel, not {type(channel).__name__}")
            dialer = copy.copy(channel.dialer)
            dialer.connections = known.dialer.connections  # the pool closes them
            return dialer.dial(on_leave)

        vars(known.dialer)["dial"] = dial
        return known

    vars(self)["hold"] = hold_with_factory
