"""The web process of one contender of benchmarks/actors/outbox.py. It starts that contender's worker and database."""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module

import django
from django.core.management import call_command
from django.db import transaction

from benchmarks import works
from benchmarks.actors.outbox import PEER
from benchmarks.actors.tasks_side import Side, cpu_of_family
from benchmarks.actors.tasks_work import EFFECTS
from benchmarks.relays import HOST
from benchmarks.side import serve
from orbit_lite.testing.postgres import LocalPostgres

_SETTINGS = """
ROOT_URLCONF = "project_tasks"
INSTALLED_APPS = ["{application}"]
TASKS = dict(default=dict(BACKEND="{application}.{backend}"))
DATABASES = dict(default=dict(
    ENGINE="django.db.backends.postgresql",
    NAME="postgres", USER="postgres", HOST="{host}", PORT={port}, CONN_MAX_AGE=None
))
"""
_LINE_BYTES = 20
_TASKS = f"""
import time
from {"django.tasks" if django.VERSION >= (6, 0) else "django_tasks"} import task
urlpatterns = []
@task
def work(number, text):
    with open("{EFFECTS}", "a") as file:
        file.write("%{_LINE_BYTES - 1}.6f\\n" % time.monotonic())
"""


class Project(Side):
    """Each measurement returns seconds."""

    async def start(self, case: str) -> None:
        if case == PEER:
            names = {"application": "django_tasks_db", "backend": "DatabaseBackend"}
            worker = "db_worker"
        else:
            names = {"application": "orbit_lite.django", "backend": "OutboxBackend"}
            worker = f"orbit_serve --no-config --bind {HOST} --grpc-port {self.free_port()} --http-port off"
            worker += " --data-dir tasks.orbit"
        settings = _SETTINGS.format(host=HOST, port=self.stack.enter_context(LocalPostgres()).port, **names)
        (self._folder / "project_settings.py").write_text(settings, encoding="utf-8")
        (self._folder / "project_tasks.py").write_text(_TASKS, encoding="utf-8")
        sys.path.append(str(self._folder))
        os.environ["DJANGO_SETTINGS_MODULE"] = "project_settings"
        os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # this event loop only takes commands
        django.setup()
        call_command("migrate", verbosity=0)
        self._task = import_module("project_tasks").work
        await self.spawn(sys.executable, "-m", "django", *worker.split())

    async def enqueue(self, count: int) -> float:
        with transaction.atomic():
            before = time.process_time()
            self._add(count)
            cpu = time.process_time() - before
            transaction.set_rollback(True)
        return cpu / count

    async def delay(self, count: int) -> float:
        total = 0.0
        for number in range(count):
            await asyncio.sleep((number + random.random()) / count)  # evenly over the peer's interval of a second
            with transaction.atomic():
                self._add(1)
                committed = time.monotonic()
            await self._await_tasks(1)
            total += float(self._effects.read_bytes()[-_LINE_BYTES:]) - committed
        return total / count

    async def idle(self, count: int) -> float:
        before = _cpu_of_servers()
        await asyncio.sleep(count)
        return (_cpu_of_servers() - before) / count

    async def backlog(self, count: int) -> float:
        with transaction.atomic():
            self._add(count)
            before = _cpu_of_servers()
        await self._await_tasks(count)
        return (_cpu_of_servers() - before) / count

    def _add(self, count: int) -> None:
        for number in range(count):
            self._task.enqueue(number, "x" * 100)

    async def _await_tasks(self, count: int) -> None:
        for _ in range(count):
            self._enqueued += 1
            await self._until(partial(self._have_run, self._enqueued))
        works.check(not self._have_run(self._enqueued + 1))

    def _have_run(self, count: int) -> bool:
        return self._effects.stat().st_size >= count * _LINE_BYTES


def _cpu_of_servers() -> float:
    own = os.times()
    return round(cpu_of_family(os.getpid()) - own.user - own.system, 2)  # both count in hundredths


async def main() -> None:
    async with AsyncExitStack() as stack:
        project = Project(stack)
        await serve({name: getattr(project, name) for name in ("start", "enqueue", "delay", "idle", "backlog")})


if __name__ == "__main__":
    asyncio.run(main())
