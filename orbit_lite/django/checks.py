"""Finds the settings with which tasks cannot work, and raises the limits that the project has left at their defaults.

`manage.py check` and a node's log name the same problems. A value that the user has written is never changed.

`manage.py check` reads the node's variables and its default settings file, but not its `--config`.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from inspect import iscoroutinefunction
from typing import Any, Final

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from orbit_lite.actors.actor_config import ActorConfig
from orbit_lite.django.discovery import declared_tasks
from orbit_lite.django.interface import task_backends
from orbit_lite.django.options import Options
from orbit_lite.django.settings import our_backends, outbox_connection
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.settings.loading import LoadedConfig, load_config

_log = logging.getLogger("orbit_lite.actors")

_THREADS: Final = "actor_system.blocking_threads"
#: The largest value of that setting.
_MAX_THREADS: Final = 1024


def threads_for(loaded: LoadedConfig) -> int:
    """Return the number of `blocking_threads` for `orbit_serve`: the user's value, or else enough for the tasks."""
    threads = loaded.config.actor_system.blocking_threads
    if loaded.origins[_THREADS] == "default":
        with suppress(ImproperlyConfigured):  # the node's setup reports that
            return min(max(threads, _concurrency(unlimited=0)), _MAX_THREADS)
    return threads


def enlarge_pools() -> None:
    """Enlarge Django's database connection pools, so that they suffice for all tasks that may run at once.

    A pool whose settings have a `max_size` is left unchanged.
    """
    for connection, options in _pools():
        if options.get("max_size") is None:
            with suppress(ImproperlyConfigured):  # Django raises it again if the database is used
                pool = connection.pool
                pool.resize(pool.min_size, _size_in_node(connection, options))


def find_problems() -> list[checks.CheckMessage]:
    """Return Django check messages for the problems that the command `orbit_serve` would have if it were started now.

    The node's settings are read from the environment variables and from the default configuration file.
    """
    try:
        return list(_problems(threads_for(load_config(environ=os.environ))))
    except (ConfigurationError, ImproperlyConfigured) as error:
        return [checks.Warning(f"A node cannot start: {error}", id="orbit_lite.W004")]


def log_problems(threads: int) -> None:
    """Log a warning for each problem that Django's settings would cause for running tasks on a node.

    Args:
        threads: the node's setting `blocking_threads`.
    """
    for problem in _problems(threads):
        if not problem.is_silenced():
            _log.warning("%s: %s %s", problem.id, problem.msg, problem.hint)


def _problems(threads: int) -> Iterator[checks.CheckMessage]:
    yield from _check_transaction_mode()
    yield from _check_pools(threads)
    yield from _check_threads(threads)


def _check_transaction_mode() -> Iterator[checks.CheckMessage]:
    """Warn if the outbox is in an SQLite database whose transactions use the mode DEFERRED.

    Such a transaction takes the write lock only at its first write. If it has read before, and a node is writing to the
    outbox at that moment, it fails at once with "database is locked".
    """
    connection = outbox_connection()
    if connection is None or connection.vendor != "sqlite":
        return
    mode = connection.settings_dict["OPTIONS"].get("transaction_mode") or "DEFERRED"
    if mode.upper() == "DEFERRED":
        yield checks.Warning(
            'Transactions can fail with "database is locked" while a node takes tasks from the outbox.',
            hint=f'Add "OPTIONS": {{"transaction_mode": "IMMEDIATE"}} to DATABASES["{connection.alias}"].',
            id="orbit_lite.W001",
        )


def _check_pools(threads: int) -> Iterator[checks.CheckMessage]:
    """Warn if a database connection pool is too small for the tasks that may run at once.

    A task keeps its connection until it ends. Other tasks fail when they have waited for the pool's timeout.
    """
    for connection, options in _pools():
        size = _size_in_node(connection, options)
        needed = _concurrency(unlimited=threads) + _outbox_connections(connection)
        subject = f'The pool of DATABASES["{connection.alias}"] has at most {size} connections'
        if size < needed:
            yield checks.Warning(
                f"{subject}, but a node needs {needed}. Tasks that wait too long for a connection fail.",
                hint=f'Set the pool\'s "max_size" to {needed} or more, or lower "concurrency" in TASKS.',
                id="orbit_lite.W002",
            )
        elif None in _limits() and any(iscoroutinefunction(task.func) for task in declared_tasks()):
            yield checks.Warning(
                f"{subject}, but async tasks have no limit. Tasks that wait too long for a connection fail.",
                hint='Give each queue a "concurrency" in TASKS.',
                id="orbit_lite.W002",
            )


def _check_threads(threads: int) -> Iterator[checks.CheckMessage]:
    needed = _concurrency(unlimited=0)
    if threads < needed and _has_task_on_thread():
        yield checks.Warning(
            f"The queues allow {needed} tasks at a time, but a node has only {threads} threads for them.",
            hint=f'Raise ORBIT_ACTOR_BLOCKING_THREADS (at most {_MAX_THREADS}), or lower "concurrency" in TASKS.',
            id="orbit_lite.W003",
        )


def _has_task_on_thread() -> bool:
    paths = [task.module_path for task in declared_tasks() if not iscoroutinefunction(task.func)]
    return any(not options.of_task(path).subprocess for options in _backend_options() for path in paths)


def _pools() -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield each connection that has a pool of psycopg, with the options of the pool."""
    for alias, database in connections.settings.items():
        options = database["OPTIONS"].get("pool")
        if options and connections[alias].vendor == "postgresql":
            yield connections[alias], {} if options is True else options


def _size_in_node(connection: Any, options: dict[str, Any]) -> int:
    """Return the size limit that a database connection pool has on a node that runs tasks.

    That is the pool's configured `max_size`. Without one, it is a size that suffices for the tasks, which
    `enlarge_pools` applies.
    """
    if options.get("max_size") is not None:
        return int(options["max_size"])
    spare = ActorConfig().blocking_threads  # for jobs, queues without a limit, and threads that outlive a timeout
    return max(int(options.get("min_size", 0)), _concurrency(unlimited=0) + _outbox_connections(connection) + spare)


def _outbox_connections(connection: Any) -> int:
    return int(connection is outbox_connection())


def _concurrency(*, unlimited: int) -> int:
    """Return how many tasks may run at a time, in all queues together.

    Args:
        unlimited: the number to add if any queue has no limit. It is added only once, however many such queues there
            are.
    """
    limits = _limits()
    return sum(filter(None, limits)) + (unlimited if None in limits else 0)


def _limits() -> list[int | None]:
    return [limit for options in _backend_options() for limit in options.limits.values()]


def _backend_options() -> list[Options]:
    return [task_backends[alias]._options for alias in our_backends()]
