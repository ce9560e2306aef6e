"""A project with Django's tasks in each state, for 0.5.0 and later. This module is also its settings and its URLconf.

Never change a task: the recorded runs call this code.
"""

import asyncio
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.tasks import default_task_backend, task

from orbit_lite import OrbitNode
from orbit_lite.django import Backend, setup
from releases import runs

IDS = Path("website.json")
urlpatterns: list[Any] = []

OPTIONS = {"concurrency": {"default": 8, "mail": 1}, "retries": 1, "backoff": "10ms", "keep": runs.AGES}
settings.configure(
    ROOT_URLCONF="releases.website",
    INSTALLED_APPS=["orbit_lite.django"],
    TASKS={"default": {"BACKEND": "orbit_lite.django.Backend", "QUEUES": ["default", "mail"], "OPTIONS": OPTIONS}},
)
django.setup()


@task
def greet(name: str, *, word: str = "hello") -> str:
    if not name:
        raise ValueError("nobody")
    return f"{word} {name}:{runs.outside.era}"


@task(queue_name="mail")
async def post(letter: str) -> str:
    return await runs.stuck(letter)


async def reach(result_id: str, *statuses: str) -> Any:
    async with asyncio.timeout(60):
        while (result := await default_task_backend.aget_result(result_id)).status not in statuses:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    return result


def make_node() -> OrbitNode:
    return OrbitNode(node_id="one", port=0, data_dir="website", actors=[setup])


async def begin() -> None:
    """Bring each task to the place where it is recorded."""
    await make_node().start()
    ids = {}
    for name, enqueued, status in (
        ("successful", greet.aenqueue("ann", word="hi"), "SUCCESSFUL"),
        ("failed", greet.aenqueue(""), "FAILED"),
        ("deferred", greet.using(run_after=datetime(2021, 1, 1, tzinfo=UTC)).aenqueue("bob"), "READY"),
        ("running", post.aenqueue("bill"), "RUNNING"),
        ("queued", post.using(priority=7).aenqueue("card"), "READY"),
    ):
        ids[name] = (await reach((await enqueued).id, status)).id
    await asyncio.sleep(2)  # a status does not tell that the queue has saved its tickets
    await asyncio.to_thread(IDS.write_text, json.dumps(ids))


async def finish() -> None:
    """Finish the tasks that a release has left in the current folder, and a new task. Print what each result has."""
    async with make_node():
        ids = json.loads(await asyncio.to_thread(IDS.read_bytes))
        ids["new"] = (await asyncio.to_thread(greet.enqueue, "cy")).id
        for name, result_id in ids.items():
            await reach(result_id, "SUCCESSFUL", "FAILED")
            result = await asyncio.to_thread(Backend("default", settings.TASKS["default"]).get_result, result_id)
            errors = [error.exception_class_path for error in result.errors]
            print(name, result.args, result.kwargs, result.task.priority, errors or result.return_value)
