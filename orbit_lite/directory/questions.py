"""Lets callers that ask the same question at the same time share one answer."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine, Hashable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import DrainingError

_K = TypeVar("_K", bound=Hashable)
_V = TypeVar("_V")


class Questions(Generic[_K, _V]):
    """Shares one call of `find` among all callers with the same key at the same time. It remembers no answers.

    Cancelling one caller does not disturb the others. `find` is cancelled when nobody waits for it any more.
    """

    def __init__(self, find: Callable[[_K], Coroutine[Any, Any, _V]]) -> None:
        self._find = find
        self._open: dict[_K, _Question[_V]] = {}
        self._tasks: set[asyncio.Future[_V]] = set()

    async def ask(self, key: _K) -> _V:
        """Return the result of `find(key)`, and join a call for this key if one is running.

        Raises the error of `find`, or DrainingError if `close` is called meanwhile.
        """
        question = self._open.get(key)
        if question is None:
            # It runs in an empty context, because it serves all callers and must not have the first one's deadline.
            task = future_of(self._find(key), context=contextvars.Context())
            question = self._open[key] = _Question(task, {})
            self._tasks.add(task)
            task.add_done_callback(lambda _: self._ended(key, question))
        answer: asyncio.Future[_V] = question.task.get_loop().create_future()
        question.askers[answer] = None
        try:
            return await answer
        finally:
            del question.askers[answer]
            if not question.askers and not question.task.done():
                self._forget(key, question)
                question.task.cancel()

    def _ended(self, key: _K, question: _Question[_V]) -> None:
        self._forget(key, question)
        self._tasks.discard(question.task)
        if question.task.cancelled():
            settle(question.askers, DrainingError(f"{key}: the directory was stopped before it had an answer"))
        else:
            settle(question.askers, question.task.exception() or question.task.result())

    def _forget(self, key: _K, question: _Question[_V]) -> None:
        if self._open.get(key) is question:
            del self._open[key]

    async def close(self) -> None:
        """Cancel all calls of `find`, and wait until they have ended."""
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)


@dataclass(eq=False, slots=True)
class _Question(Generic[_V]):
    """One running call of `find`, and a future for each caller that waits for it, in the order of their arrival."""

    task: asyncio.Future[_V]
    askers: dict[asyncio.Future[_V], None]
