"""Questions that several callers ask at the same time."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite._base.background import create_task
from orbit_lite.directory.questions import Questions
from orbit_lite.errors import DrainingError, NodeNotFound
from tests.helpers.waiting import settle


class Oracle:
    """Answers when the test allows it."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.cancelled: list[str] = []
        self.error: Exception | None = None
        self.speaks = asyncio.Event()

    async def find(self, key: str) -> str:
        self.asked.append(key)
        try:
            await self.speaks.wait()
        except asyncio.CancelledError:
            self.cancelled.append(key)
            raise
        if self.error is not None:
            raise self.error
        return f"{key}!"


async def test_callers_share_one_question_and_nothing_is_remembered() -> None:
    oracle = Oracle()
    questions = Questions(oracle.find)
    waiting = [asyncio.create_task(questions.ask(key)) for key in ("a", "b", "a", "a")]
    await settle(5)
    assert oracle.asked == ["a", "b"]
    oracle.speaks.set()
    assert [await caller for caller in waiting] == ["a!", "b!", "a!", "a!"]
    assert await questions.ask("a") == "a!"
    assert oracle.asked == ["a", "b", "a"]


async def test_all_callers_hear_of_a_failure() -> None:
    oracle = Oracle()
    oracle.error = NodeNotFound("a")
    questions = Questions(oracle.find)
    waiting = [asyncio.create_task(questions.ask("a")) for _ in range(2)]
    await settle(5)
    oracle.speaks.set()
    for caller in waiting:
        with pytest.raises(NodeNotFound):
            await caller


async def test_a_question_ends_with_the_last_caller_that_waits_for_it() -> None:
    oracle = Oracle()
    questions = Questions(oracle.find)
    first, second = (asyncio.create_task(questions.ask("a")) for _ in range(2))
    await settle(5)
    first.cancel()
    await settle(5)
    assert oracle.cancelled == []
    second.cancel()
    late = create_task(questions.ask("a"))
    await settle(5)
    assert oracle.cancelled == ["a"]
    oracle.speaks.set()
    assert await late == "a!"


async def test_close_leaves_no_task_behind() -> None:
    oracle = Oracle()
    questions = Questions(oracle.find)
    waiting = asyncio.create_task(questions.ask("a"))
    await settle(5)
    await questions.close()
    with pytest.raises(DrainingError):
        await waiting
    assert asyncio.all_tasks() == {asyncio.current_task()}
