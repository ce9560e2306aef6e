"""The old forms of `orbit_lite.rpc`."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Channel, ClientCall, ConnectionPool, Deadline, Endpoint, Method, RetryPolicy, TransportConfig
from orbit_lite.rpc.context import call_deadline


def keep_alive_interval(self: Channel) -> float | None:
    return self.dialer._keep_alive


def stream_limit(self: Channel) -> int | None:
    return None if self._connection is None else self._connection.h2.peer.max_concurrent_streams


def timers(self: Channel) -> object:
    """Return the timers for the deadlines of calls."""
    return self.target.timers()


def wait_for_ready(self: ClientCall[Any, Any]) -> bool:
    return self._caller.target.wait_for_ready


def set_wait_for_ready(self: ClientCall[Any, Any], value: bool) -> None:
    caller: Any = _WithOwnTarget(self._caller)
    caller.target.wait_for_ready = value
    self._caller = caller


class _WithOwnTarget:
    """A call's channel, with settings that its other calls do not share."""

    def __init__(self, caller: Any) -> None:
        self._caller = caller
        self.target = copy.copy(caller.target)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._caller, name)


def for_call(timeout: float | None, deadline: object | None) -> Deadline | None:
    """Return the earliest of a timeout, a deadline, and the deadline of the running code."""
    return call_deadline(timeout, deadline)


def bound(self: RetryPolicy, failures: int) -> float:
    """Return the longest delay after so many failures, in seconds."""
    return self.backoff.after(failures, 1.0)


def method_equals(new: Callable[..., bool], self: Method, other: str) -> bool:
    """Compare as a guard does that takes `call.method` for the path. Else it would let every call pass."""
    warn("Comparing a Method with a text", "compare its .path")
    return self.path == other


def __contains__(self: Method, text: str) -> bool:  # noqa: N807
    return text in self.path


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
