"""Imports Django's task API: from `django.tasks` on Django 6, and from the package django-tasks before.

A library may use that package on Django 6, too. That works: its decorator takes a task's class from the backend.
"""

import django

if django.VERSION >= (6, 0):
    from django.tasks import signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import TaskResultDoesNotExist
    from django.utils.json import normalize_json
else:
    try:
        from django_tasks import signals, task_backends
        from django_tasks.backends.base import BaseTaskBackend
        from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
        from django_tasks.exceptions import TaskResultDoesNotExist
        from django_tasks.utils import normalize_json

        _ = TaskResultStatus.SUCCESSFUL  # earlier releases have other results
    except (ImportError, AttributeError) as error:
        raise ImportError('before Django 6, tasks need a package: pip install "django-tasks>=0.12"') from error

__all__ = [
    "BaseTaskBackend",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "signals",
    "task_backends",
]
