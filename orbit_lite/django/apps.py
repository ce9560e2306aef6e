"""The application, and which of its backends a project uses."""

from __future__ import annotations

from contextlib import suppress

from django.apps import AppConfig, apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import AppRegistryNotReady
from django.db import connections, router
from django.utils.module_loading import import_string

__all__: list[str] = []


class OrbitConfig(AppConfig):  # type: ignore[misc]  # Django ships no types
    name = "orbit_lite.django"
    label = "orbit_lite"

    def ready(self) -> None:
        """Register the check. Django runs a backend's own checks only if the project has loaded its tasks by then."""
        if uses_outbox():
            checks.register(_check_transaction_mode)


def _check_transaction_mode(**_: object) -> list[checks.CheckMessage]:
    """SQLite fails a deferred transaction at once if it reads, and then writes while a node writes."""
    connection = connections[router.db_for_write(apps.get_model("orbit_lite", "PendingTask"))]
    mode = connection.settings_dict["OPTIONS"].get("transaction_mode") or "DEFERRED"
    if connection.vendor != "sqlite" or mode.upper() != "DEFERRED":
        return []
    return [
        checks.Warning(
            'Transactions can fail with "database is locked" while a node takes tasks from the outbox.',
            hint=f'Add "OPTIONS": {{"transaction_mode": "IMMEDIATE"}} to DATABASES["{connection.alias}"].',
            id="orbit_lite.W001",
        )
    ]


def uses_outbox() -> bool:
    """Return whether `TASKS` names an `OutboxBackend`. Only then does the application have a model and migrations."""
    return any(_outbox_uses())


def uses_backend() -> bool:
    """Return whether `TASKS` names any of our backends."""
    return bool(_outbox_uses())


def _outbox_uses() -> list[bool]:
    """Return for each of our backends, or subclass of one, whether it has an outbox."""
    uses = []
    for entry in getattr(settings, "TASKS", {}).values():
        with suppress(AttributeError, AppRegistryNotReady, ImportError, KeyError):  # another backend, or a wrong entry
            uses.append(import_string(entry["BACKEND"])._has_orbit_outbox)
    return uses
