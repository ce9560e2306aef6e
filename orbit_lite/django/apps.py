"""The Django application `orbit_lite.django`, which registers the system check of the settings."""

from __future__ import annotations

from django.apps import AppConfig
from django.core import checks

from orbit_lite.django.settings import our_backends


class OrbitConfig(AppConfig):  # type: ignore[misc]  # Django ships no types
    name = "orbit_lite.django"
    label = "orbit_lite"

    def ready(self) -> None:
        """Register the Django system check that validates the project's settings.

        It is registered here, and not left to the backend's `check` method. Django calls that method only if the
        project has already imported its tasks when the checks run.
        """
        if our_backends():
            checks.register(_check_settings)


def _check_settings(**_: object) -> list[checks.CheckMessage]:
    from orbit_lite.django.checks import find_problems  # noqa: PLC0415  # Django 5.2 may lack its package for tasks

    return find_problems()
