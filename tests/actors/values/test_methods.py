"""What a method's code says about it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from functools import wraps
from typing import Any

import pytest

from orbit_lite.actors.values.methods import Method


async def computes(self: object, numbers: list[int]) -> int:
    return sum(number * number for number in numbers)


async def starts_a_task(self: Any) -> None:
    async def later() -> None:
        await asyncio.sleep(1)

    self.task = asyncio.create_task(later())


async def awaits(self: object, is_slow: bool) -> None:
    if is_slow:
        await asyncio.sleep(1)


async def enters(self: object, lock: asyncio.Lock) -> None:
    async with lock:
        pass


async def iterates(self: object, values: AsyncIterator[int]) -> None:
    async for _ in values:
        pass


async def collects(self: object, values: AsyncIterator[int]) -> list[int]:
    return [value async for value in values]


async def yields(self: object) -> AsyncGenerator[int, None]:
    yield 1


@wraps(computes)
def decorated(self: object, numbers: list[int]) -> Awaitable[int]:
    return asyncio.sleep(1, 0)


@pytest.mark.parametrize("function", [computes, starts_a_task])
def test_a_coroutine_function_without_await_never_waits(function: Callable[..., Any]) -> None:
    assert not Method.of("Worker", "work", function).may_wait


@pytest.mark.parametrize("function", [awaits, enters, iterates, collects, yields, decorated])
def test_any_other_method_may_wait(function: Callable[..., Any]) -> None:
    assert Method.of("Worker", "work", function).may_wait
