"""Background tasks belong to no call, and end with their owner."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite.background import Tasks, spawn
from orbit_lite.rpc import Deadline, current_deadline, deadline_scope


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
