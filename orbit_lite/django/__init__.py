"""Backends for Django's tasks, and the command `manage.py orbit_serve`.

    INSTALLED_APPS = [..., "orbit_lite.django"]
    TASKS = {"default": {"BACKEND": "orbit_lite.django.OutboxBackend"}}

Like a job, each task is an actor type, and each run has one step and an actor of its own. The type has one workflow
for each queue, since Django chooses the queue with each call. A `TaskResult` is read from the rows of its run.

    backend    `Backend` starts a run at once; `OutboxBackend` inserts a row into `table`
    feeder     starts the runs of those rows, on each node; `claims` notices nodes of another cluster
    actor      the actor of a run; `attempts` calls the task
    checks     finds the settings that cannot work; `settings` reads the project's
    discovery  finds the project's tasks, and `groups` its jobs
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.django.backend import Backend as Backend
    from orbit_lite.django.backend import OutboxBackend as OutboxBackend
    from orbit_lite.django.backend import setup as setup
    from orbit_lite.django.groups import setup_jobs as setup_jobs

_lazy.offer(__name__)

if not TYPE_CHECKING:
    __all__ = []  # tools that read all names of all packages must work without Django
