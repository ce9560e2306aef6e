"""Closes Django's stale database connections around steps, blocking methods and handlers in threads.

Django keeps one connection for each thread, and leaves it to its host to close those that are broken or older than
`CONN_MAX_AGE`. Nothing happens here unless the program has imported and configured Django.

Blocking code has a thread to itself, which calls `close_stale_connections`. Async code reaches the ORM by
`sync_to_async`, on one thread that the whole process shares; see `AsyncStep`. Django's ASGI handler gives each request
a new thread instead. For steps, that would open as many connections as there are runs, and hide from them the
transaction of an async `TestCase`.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from datetime import tzinfo
from typing import Any, NamedTuple

from orbit_lite._base.background import Tasks

_log = logging.getLogger("orbit_lite.actors")

#: The loops whose check waits for the shared thread. So checks do not pile up behind a slow query.
_queued_checks: set[asyncio.AbstractEventLoop] = set()
_check_tasks = Tasks()


def _connection_handler() -> Any:
    """Return `django.db.connections`; None if the program has not imported and configured Django."""
    handler = getattr(sys.modules.get("django.db"), "connections", None)
    if handler is None or not sys.modules["django.conf"].settings.configured:
        return None
    return handler


def _for_each_connection(action: Callable[[Any], None]) -> None:
    """Empty the query log of each of this thread's database connections, and call `action` with the connection.

    Connections inside an atomic block are skipped. Errors are logged instead of raised. This may run after a workflow
    step has done its work, and must not make that step fail.
    """
    handler = _connection_handler()
    if handler is None:
        return
    try:
        for connection in handler.all(initialized_only=True):
            if not connection.in_atomic_block:  # else it belongs to a `TestCase`, or to other code that is under way
                if not connection.force_debug_cursor:  # else a test counts the queries
                    connection.queries_log.clear()  # `DEBUG` fills it, and Django empties it only for a request
                action(connection)
    except Exception:  # noqa: BLE001  # each driver has errors of its own
        _log.exception("a database connection of Django could not be closed")


def close_stale_connections() -> None:
    """Close this thread's connections that are broken or too old, and empty their query logs."""
    if "django.db" in sys.modules:  # spares each call of other programs the further checks
        _for_each_connection(lambda connection: connection.close_if_unusable_or_obsolete())


def close_connections() -> None:
    """Close all Django database connections of the current thread. Call this when the thread has finished its work."""
    _for_each_connection(lambda connection: connection.close())


def _close_broken_connections() -> None:
    """Close this thread's Django database connections that no longer work.

    Connections that are merely past their maximum age stay open, because another task may be reading from a cursor.
    """

    def close_if_broken(connection: Any) -> None:
        if connection.connection is not None and not connection.is_usable():
            connection.close()

    _for_each_connection(close_if_broken)


class AsyncStep:
    """A context manager that closes Django's broken database connections before and after an async workflow step.

    The checks run on the one thread on which `sync_to_async` runs all ORM calls of the process. The step does not wait
    for a check: that thread works in order, so the check ends before the step's first query anyway. If the step waited,
    another step's slow query would delay it even if it never used the ORM.
    """

    async def __aenter__(self) -> None:
        if _queue_check():
            await asyncio.sleep(0)  # the check's task reaches the thread before the step's first query

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not GeneratorExit:  # else its loop has ended
            _queue_check()


def _queue_check() -> bool:
    """Schedule `_close_broken_connections` on the one thread on which `sync_to_async` runs Django's ORM calls.

    Return False, and do nothing, if the program does not use Django.
    """
    if _connection_handler() is None or "asgiref.sync" not in sys.modules:
        return False
    loop = asyncio.get_running_loop()
    if loop in _queued_checks:
        return True

    def check() -> None:
        _queued_checks.discard(loop)
        _close_broken_connections()

    _queued_checks.add(loop)
    task = _check_tasks.spawn(sys.modules["asgiref.sync"].sync_to_async(check)(), "check Django's connections")
    task.add_done_callback(lambda _: _queued_checks.discard(loop))  # it may have been cancelled
    return True


# ---------------------------------------------------------------- for handlers in threads


class Locale(NamedTuple):
    """Django's current time zone and language. asgiref hides them from another thread, even in a copied context."""

    zone: tzinfo | None
    language: str | None


def current_locale() -> Locale | None:
    """Return what `in_locale` needs, or None if the program has not set Django up."""
    if "django.apps" not in sys.modules:
        return None
    apps = getattr(sys.modules["django.apps"], "apps", None)
    if apps is None or not apps.ready:
        return None
    try:
        zone = importlib.import_module("django.utils.timezone").get_current_timezone()
    except (TypeError, ValueError, LookupError):  # TIME_ZONE is not set, or the system has no data for it
        zone = None
    return Locale(zone, importlib.import_module("django.utils.translation").get_language())


def in_locale(locale: Locale, function: Callable[[], object]) -> object:
    """Call a function with the time zone and the language of another thread."""
    with ExitStack() as overrides:
        if locale != current_locale():  # activating even the default language would load its catalogs
            overrides.enter_context(sys.modules["django.utils.timezone"].override(locale.zone))
            overrides.enter_context(sys.modules["django.utils.translation"].override(locale.language, deactivate=True))
        return function()


# ---------------------------------------------------------------- for worker processes


def current_settings() -> dict[str, object] | None:
    """Return the Django settings that differ from the defaults, or None if the program has not set Django up.

    A worker process passes them to `set_up`, in order to get the same settings.
    """
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    if apps is None or not apps.ready:
        return None
    conf = sys.modules["django.conf"]
    holder = conf.settings._wrapped  # `settings` itself warns of each deprecated name
    values = {name: getattr(holder, name) for name in dir(holder) if name.isupper() and hasattr(holder, name)}
    return {name: value for name, value in values.items() if value is not getattr(conf.global_settings, name, ...)}


def set_up(values: dict[str, object]) -> None:
    """Set Django up in a worker process, with the settings of the node that started the worker.

    It would not be enough to import the project's settings module. In a test, the node's settings differ from those in
    that module, and name another database.
    """
    settings = importlib.import_module("django.conf").settings
    if not settings.configured and not os.environ.get("DJANGO_SETTINGS_MODULE"):
        settings.configure()
    for name, value in values.items():
        setattr(settings, name, value)
    vars(settings)["configure"] = lambda *_, **__: None  # the module that has called it in the node is imported next
    importlib.import_module("django").setup()
