"""A backend for `django.tasks`, which Django has from version 6, and the command `manage.py orbit_serve`.

    INSTALLED_APPS = [..., "orbit_lite.django"]
    TASKS = {"default": {"BACKEND": "orbit_lite.django.Backend"}}

As a job is, each task is an actor type, and each run has one step and an actor of its own. The type has one workflow
for each queue, since Django chooses the queue with each call. A `TaskResult` is read from the rows of its run.
"""

from typing import TYPE_CHECKING

from orbit_lite import _lazy

if TYPE_CHECKING:
    from orbit_lite.django._backend import Backend as Backend
    from orbit_lite.django._backend import setup as setup
else:
    __all__ = []

_lazy.offer(__name__, {"orbit_lite.django._backend": "Backend setup"})
if not TYPE_CHECKING:
    __all__.clear()  # tools that read all names of all packages must work without Django
