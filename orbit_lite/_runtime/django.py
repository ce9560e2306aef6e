"""Closes Django's stale database connections around steps and blocking methods, as its handlers do around requests.

Django keeps one connection for each thread, and leaves it to its host to close those that are broken or older than
`CONN_MAX_AGE`. Nothing here imports Django, and nothing happens unless the program has configured it.

Blocking code has a thread to itself, which calls `close_stale_connections`. Async code reaches the ORM by
`sync_to_async`, on one thread that the whole process shares; see `AsyncStep`. Django's ASGI handler gives each request
a new thread instead. For steps, that would open as many connections as there are runs, and hide from them the
transaction of an async `TestCase`.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable
from typing import Any

from orbit_lite.background import Tasks

_log = logging.getLogger("orbit_lite.actors")

#: The async steps of all loops that are under way.
_running_steps: set[AsyncStep] = set()
#: The checks that wait for the shared thread, by loop and kind. So they do not pile up behind a slow query.
_queued_checks: set[tuple[asyncio.AbstractEventLoop, Callable[[], None]]] = set()
_check_tasks = Tasks()


def _connection_handler() -> Any:
    """Return `django.db.connections`; None if the program has not imported and configured Django."""
    handler = getattr(sys.modules.get("django.db"), "connections", None)
    if handler is None or not sys.modules["django.conf"].settings.configured:
        return None
    return handler


def _for_each_connection(action: Callable[[Any], None]) -> None:
    """Apply an action to this thread's connections. It never raises, since the step may have had its effect."""
    handler = _connection_handler()
    if handler is None:
        return
    try:
        for connection in handler.all(initialized_only=True):
            if not connection.in_atomic_block:  # else it belongs to a `TestCase`, or to other code that is under way
                action(connection)
    except Exception:  # noqa: BLE001  # each driver has errors of its own
        _log.exception("a database connection of Django could not be closed")


def close_stale_connections() -> None:
    """Close this thread's connections that are broken or too old."""
    _for_each_connection(lambda connection: connection.close_if_unusable_or_obsolete())


def close_connections() -> None:
    """Close all connections of a thread that ends."""
    _for_each_connection(lambda connection: connection.close())


def _close_broken_connections() -> None:
    """Close only the connections that no longer work, because another step may be reading from a cursor."""

    def close_if_broken(connection: Any) -> None:
        if connection.connection is not None and not connection.is_usable():
            connection.close()

    _for_each_connection(close_if_broken)


class AsyncStep:
    """Has the shared thread check its connections before and after the step in the `async with` block.

    The thread takes its jobs in order, so the step need not wait for a check. Thus a slow query holds up no step that
    does not use the ORM.
    """

    async def __aenter__(self) -> None:
        has_check = _queue_check()
        _running_steps.add(self)
        if has_check:
            try:
                await asyncio.sleep(0)  # the check's task reaches the thread before the step's first query
            except BaseException:
                _running_steps.discard(self)
                raise

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        _running_steps.discard(self)
        if kind is not GeneratorExit:  # else its loop has ended
            _queue_check()


def _queue_check() -> bool:
    """Let the shared thread check its connections soon. Return False if there is no Django."""
    if _connection_handler() is None or "asgiref.sync" not in sys.modules:
        return False
    close = _close_broken_connections if _running_steps else close_stale_connections
    key = asyncio.get_running_loop(), close
    if key in _queued_checks:
        return True

    def check() -> None:
        _queued_checks.discard(key)
        close()

    _queued_checks.add(key)
    task = _check_tasks.spawn(sys.modules["asgiref.sync"].sync_to_async(check)(), "check Django's connections")
    task.add_done_callback(lambda _: _queued_checks.discard(key))  # it may have been cancelled
    return True
