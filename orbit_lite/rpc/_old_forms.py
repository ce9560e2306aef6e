"""The old forms of `orbit_lite.rpc`."""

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
    """A call's channel, with settings that its other calls do not share."""

    def __init__(self, caller: Any) -> None:
        self._caller = caller
        self.target = copy.copy(caller.target)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._caller, name)


def wrapped_method(handler: Callable[..., object]) -> None:
    """Return None, which says that the handler itself must be called."""


def connection_pool(
    new: Callable[..., None],
    self: ConnectionPool,
    config: TransportConfig | None = None,
    *,
    channel_factory: Callable[[Endpoint, TransportConfig], Channel] | None = None,
    **others: Any,
) -> None:
    """Make a pool that opens each connection as a channel of the factory would: its address, TLS and settings."""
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
