"""Reads a project's task backends and database from its settings. This works without Django's task API.

A pool without `max_size` gets the concurrency, plus one for the outbox, plus 16 for jobs and unlimited queues.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from django.apps import apps
from django.conf import settings
from django.core.exceptions import AppRegistryNotReady
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.utils.module_loading import import_string


def our_backends() -> dict[str, bool]:
    """Return a dict from the alias of each orbit-lite backend in `TASKS` to whether that backend has an outbox.

    Subclasses of these backends count, too.
    """
    backends = {}
    for alias, entry in getattr(settings, "TASKS", {}).items():
        with suppress(AttributeError, AppRegistryNotReady, ImportError, KeyError):  # another backend, or a wrong entry
            backends[alias] = import_string(entry["BACKEND"])._has_orbit_outbox
    return backends


def uses_outbox() -> bool:
    """Return whether Django's setting `TASKS` names an `OutboxBackend`.

    Only then does the application `orbit_lite.django` define the outbox table's model and migrations.
    """
    return any(our_backends().values())


def outbox_connection() -> Any:
    """Return this thread's connection to the database of the outbox; None if the project has no outbox."""
    try:
        model = apps.get_model("orbit_lite", "PendingTask")
    except LookupError:
        return None
    return connections[router.db_for_write(model)]  # also for reads, since a replica lags


def sqlite_file(connection: Any) -> Path | None:
    """Return the file of a database; None unless it is SQLite on a disk."""
    if connection.vendor != "sqlite" or connection.is_in_memory_db():
        return None
    name = str(connection.settings_dict["NAME"])
    return Path(url2pathname(urlsplit(name).path) if name.startswith("file:") else name).absolute()


def project_identity() -> str:
    """Return a text that distinguishes this Django project from other projects on the machine.

    The text is the database's address, or the name of the settings module if the database has no address. The module's
    name is only the second choice, because many projects use the same name, such as `config.settings`. The project's
    folder is not used, because it may change with each deploy.
    """
    connection = outbox_connection() or connections[DEFAULT_DB_ALIAS]
    database = connection.settings_dict
    file = sqlite_file(connection)
    if file is not None:
        return str(file.resolve())
    name = database["NAME"] or database["OPTIONS"].get("service")
    if not name or connection.vendor == "sqlite":
        return str(settings.SETTINGS_MODULE)
    return f"{connection.vendor}://{database['HOST']}:{database['PORT']}/{name}"
