"""The application, and which of its backends a project uses."""

from __future__ import annotations

from contextlib import suppress

from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import AppRegistryNotReady
from django.utils.module_loading import import_string

__all__: list[str] = []


class OrbitConfig(AppConfig):  # type: ignore[misc]  # Django ships no types
    name = "orbit_lite.django"
    label = "orbit_lite"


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
