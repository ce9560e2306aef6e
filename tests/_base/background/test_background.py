"""Background tasks belong to no call, and end with their owner."""

from __future__ import annotations

import asyncio
import sys

import pytest

from orbit_lite._base.background import Tasks, spawn
from orbit_lite.rpc import Deadline, current_deadline, deadline_scope

pytestmark = pytest.mark.quick


async def test_a_task_does_not_inherit_the_deadline_of_its_creator() -> None:
    async def check() -> None:
        assert current_deadline() is None

    with deadline_scope(Deadline.after(60)):
        await spawn(check(), "check")


async def test_a_failure_is_logged_and_the_other_tasks_run_until_cancelled(caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise ValueError

    tasks = Tasks()
    other = tasks.spawn(asyncio.sleep(3600), "other")
    await asyncio.wait([tasks.spawn(fail(), "sweep")])
    assert list(tasks.running) == [other]

    await tasks.cancel()
    assert other.cancelled()
    assert not tasks.running
    assert caplog.messages == ["sweep failed"]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="asyncio has no eager tasks")
async def test_an_eager_task_factory_does_not_start_the_work_before_its_creator_goes_on() -> None:
    async def work(name):
        order.append(name)

    order = []
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    tasks = [spawn(work(name), name) for name in ("first", "cancelled", "last")]
    tasks[1].cancel()
    order.append("creator")
    await asyncio.wait(tasks)
    assert order == ["creator", "first", "last"]
