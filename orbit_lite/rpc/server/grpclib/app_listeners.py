"""The listeners that `grpclib.events.listen` adds to a `ServerApp`, which is not a server yet."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakKeyDictionary

from orbit_lite.rpc.context import current_call

_Callback = Callable[[Any], Awaitable[None]]
_IsExempt = Callable[[str], bool]


class AppListeners:
    """Passes an app's listeners on to its servers, whichever of the two comes first. They hear of no exempt call.

    Args:
        inherited: the listeners of the app from which `dataclasses.replace` has made this one.
    """

    def __init__(self, inherited: AppListeners | None) -> None:
        self._inherited = inherited
        self._listeners: list[tuple[type, _Callback]] = []
        self._servers: WeakKeyDictionary[Any, _IsExempt] = WeakKeyDictionary()

    def add_listener(self, event_type: type, callback: _Callback) -> None:
        """Do the work of `listen`. Raises KeyError for an event that no server has, as grpclib does."""
        from orbit_lite.rpc.extensions import Extensions  # noqa: PLC0415  # few programs need grpclib's events

        Extensions(None, None, is_server=True).events.add_listener(event_type, callback)  # only to check the event
        self._listeners.append((event_type, callback))
        for server, is_exempt in self._servers.items():
            _listen(server, event_type, callback, is_exempt)

    def attach(self, server: Any, is_exempt: _IsExempt) -> None:
        """Give a server the present and the future listeners, except for the methods that `is_exempt` selects."""
        if self._inherited is not None:
            self._inherited.attach(server, is_exempt)
        self._servers[server] = is_exempt
        for event_type, callback in self._listeners:
            _listen(server, event_type, callback, is_exempt)


def _listen(server: Any, event_type: type, callback: _Callback, is_exempt: _IsExempt) -> None:
    async def hear(event: object) -> None:
        call = current_call()
        if call is None or not is_exempt(call.method):
            await callback(event)

    server.__dispatch__.add_listener(event_type, hear)
