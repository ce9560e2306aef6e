"""A project with rows of Django's outbox in each state, for 0.6.0 and later. This module is also its settings.

So many of its tasks run at once that their recoveries are saved without a time, as on a busy node.

Never change a task: the recorded rows and runs call this code.
"""

import asyncio
import json
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch

import django
from django.conf import settings
from django.core.management import call_command

from orbit_lite import OrbitNode
from releases import moved_module, runs

IDS = Path("outbox.json")
LETTERS = [f"letter {number}" for number in range(24)]
urlpatterns: list[Any] = []

settings.configure(
    ROOT_URLCONF="releases.outbox",
    INSTALLED_APPS=["orbit_lite.django"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": "outbox.sqlite3",
            "OPTIONS": {"transaction_mode": "IMMEDIATE"},
        }
    },
    TASKS={
        "default": {"BACKEND": "orbit_lite.django.OutboxBackend", "OPTIONS": {"concurrency": 32, "keep": runs.AGES}}
    },
)
django.setup()
tasks = import_module("django.tasks" if django.VERSION >= (6, 0) else "django_tasks")


@tasks.task
async def greet(name: str, *, word: str = "hello") -> str:
    return await runs.effect(f"{word} {name}")


@tasks.task
async def post(letter: str) -> str:
    return await runs.stuck(letter)


@tasks.task
async def repair(thing: str) -> str:
    return await runs.effect(thing)


async def reach(result_id: str, status: str, *, errors: int = 0) -> Any:
    """Return a result once it has this status, and at least so many errors."""
    async with asyncio.timeout(120):
        while True:
            result = await tasks.default_task_backend.aget_result(result_id)
            if result.status == status and len(result.errors) >= errors:
                return result
            await asyncio.sleep(0.05)


def make_node() -> OrbitNode:
    return OrbitNode(node_id="one", port=0, data_dir="outbox", actors=[import_module("orbit_lite.django").setup])


async def begin() -> None:
    """Bring each task to the place where it is recorded."""
    table = moved_module("django.table", "django._table").Table
    await asyncio.to_thread(call_command, "migrate", verbosity=0)
    ids = {"postponed": (await repair.aenqueue("tap")).id}
    del globals()["repair"]  # so the node lacks this task
    await make_node().start()
    await reach(ids["postponed"], "READY", errors=1)
    for letter in LETTERS:
        ids[letter] = (await reach((await post.aenqueue(letter)).id, "RUNNING")).id
    await asyncio.sleep(20)  # until the first runs have saved their recoveries anew

    patch.object(table, "delete").start()  # as if the node died between a run's start and the deletion of its row
    ids["claimed"] = (await reach((await greet.aenqueue("ann")).id, "SUCCESSFUL")).id

    patch.object(table, "claim", return_value=[]).start()
    await asyncio.sleep(1)  # a claim may be under way
    ids["waiting"] = (await greet.using(priority=7).aenqueue("bø\0b", word="hi")).id
    ids["deferred"] = (await greet.using(run_after=datetime(2021, 1, 1, tzinfo=UTC)).aenqueue("cy")).id
    await asyncio.to_thread(IDS.write_text, json.dumps(ids))


async def finish() -> None:
    """Migrate, and finish the tasks that a release has left in the current folder. Print results and effects."""
    await asyncio.to_thread(call_command, "migrate", verbosity=0)
    ids = json.loads(await asyncio.to_thread(IDS.read_bytes))
    rows = import_module("orbit_lite.django.models").PendingTask.objects
    async with make_node(), asyncio.timeout(150):
        results = {name: await reach(result_id, "SUCCESSFUL") for name, result_id in ids.items()}
        while await rows.aexists():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    outcomes = {name: [result.return_value, result.task.priority] for name, result in results.items()}
    print(json.dumps({"outcomes": outcomes, "effects": sorted(runs.outside.effects)}))
