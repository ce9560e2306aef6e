"""`django.tasks`, or the package that stands in for it before Django 6."""

from importlib import import_module

import django

PACKAGE = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"

task = import_module(PACKAGE).task
default_task_backend = import_module(PACKAGE).default_task_backend
signals = import_module(f"{PACKAGE}.signals")
TaskResultDoesNotExist = import_module(f"{PACKAGE}.exceptions").TaskResultDoesNotExist
TaskResultMismatch = import_module(f"{PACKAGE}.exceptions").TaskResultMismatch
