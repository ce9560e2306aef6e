"""Finds a project's groups of jobs. This needs neither Django's tasks nor a backend."""

from __future__ import annotations

import sys
from typing import Any

import django
from django.apps import apps
from django.utils.module_loading import autodiscover_modules

from orbit_lite._base.runtime.program import import_own_modules, imported_variables_of
from orbit_lite.actors import ActorRegistry
from orbit_lite.node.jobs.group import Jobs


def import_tasks_modules() -> dict[str, dict[str, Any]]:
    """Import each Django application's `tasks` module, and return its variables by its name.

    Its lazy imports are carried out, and so are those of the project's own modules.
    """
    autodiscover_modules("tasks")
    names = [f"{application.name}.tasks" for application in apps.get_app_configs()]
    modules = {name: sys.modules[name] for name in names if name in sys.modules}
    import_own_modules({name.partition(".")[0] for name in modules})
    return {name: imported_variables_of(module) for name, module in modules.items()}


def declared_groups() -> dict[str, Jobs]:
    """Import each Django application's `tasks` module, and return the `Jobs` objects in it that have any jobs.

    The keys have the form "module:variable", which the command-line option `--actors` also accepts.
    """
    groups = {}
    for module, variables in import_tasks_modules().items():
        for name, value in variables.items():
            if issubclass(type(value), Jobs) and value._definitions:  # `isinstance` would evaluate lazy objects
                groups[f"{module}:{name}"] = value
    return groups


def setup_jobs(registry: ActorRegistry) -> None:
    """Register the Django project's background jobs on a node.

    The jobs are those of the `Jobs` objects in each installed application's `tasks.py`. Pass this function to a node in
    place of an actor class, and the node calls it with its registry.
    """
    if not apps.ready:
        django.setup()
    for group in declared_groups().values():
        registry.register(group)
