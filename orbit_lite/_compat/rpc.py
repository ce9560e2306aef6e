"""The old forms of `orbit_lite.rpc`."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn
from orbit_lite.rpc import Channel, ClientCall, Deadline, Method, RetryPolicy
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
