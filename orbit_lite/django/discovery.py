"""Finds the tasks that a project declares. No name that comes over the network is ever imported."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from hashlib import sha256
from importlib import import_module

from django.conf import settings

from orbit_lite._base.runtime.program import variables_of
from orbit_lite.django.groups import import_tasks_modules
from orbit_lite.django.interface import Task


def declared_tasks() -> list[Task]:
    """Find and return the Django project's tasks.

    This imports the project's URLconf, and the module `tasks` of each installed application. It then collects the tasks
    from all modules that are loaded.
    """
    urlconf = getattr(settings, "ROOT_URLCONF", None)
    if isinstance(urlconf, str):
        import_module(urlconf)
    import_tasks_modules()
    return list({task.module_path: task for task in _loaded_tasks()}.values())


def _loaded_tasks() -> Iterator[Task]:
    for module in sys.modules.copy().values():
        for value in variables_of(module).copy().values():
            if issubclass(type(value), Task):  # `isinstance` would evaluate Django's lazy objects
                yield value


def id_prefix_of(task: Task) -> str:
    """Return the prefix of a task's result ids: a hash of its path, since Django allows an id only 63 characters."""
    return sha256(task.module_path.encode()).hexdigest()[:16]
