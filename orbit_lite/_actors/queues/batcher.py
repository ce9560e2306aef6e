"""Takes the news of one actor system's runs to their queues, in one call at a time for each queue."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from typing import Any

from orbit_lite._actors.queues.declaring import QUEUE_TYPE
from orbit_lite._actors.runs.links import Ticket
from orbit_lite.background import Tasks
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.model.messages import WORKFLOW

_log = logging.getLogger("orbit_lite.actors")

#: Tickets that surely fit into a call and its turn.
BATCH = 100


class Courier:
    """serial: of the last ticket, which orders those of one millisecond. news: by queue, what is unanswered."""

    def __init__(self, system: Any) -> None:
        self.serial = 0
        #: Whether a restore has paused the work that it brought back.
        self.is_held: Callable[[], bool] = lambda: False
        #: The same for a shard that must ask shard 0.
        self.ask_if_held: Callable[[], Awaitable[bool]] | None = None
        self._system = system
        self._tasks = Tasks()
        self.news: dict[str, list[tuple[str, Ticket, asyncio.Future[bool | None]]]] = {}

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Do work outside of any turn. If it fails, a scheduled call makes up for it."""

        async def attempt() -> None:
            try:
                await work
            except OrbitError as error:
                _log.debug("= work of a queue is left to its recovery: %s", error)

        if self._system._workflows.is_draining:
            work.close()
        else:
            task = Context().run(self._tasks.spawn, attempt(), "queues")
            task.add_done_callback(lambda _: work.close(), context=Context())  # it may never begin

    async def close(self) -> None:
        """End all work."""
        await self._tasks.cancel()

    def tell(self, what: str, ticket: Ticket) -> asyncio.Future[bool | None]:
        """Give news to `Keeper._serve`. The result: whether the wait is long; None: there may be none."""
        if ticket.queue not in self.news:
            self.news[ticket.queue] = []
            self.spawn(self._send(ticket.queue))
        self.news[ticket.queue].append((what, ticket, answer := asyncio.get_running_loop().create_future()))
        return answer

    async def _send(self, name: str) -> None:
        left, queue = self.news[name], AddressableReference.of(QUEUE_TYPE, name)
        declared = self._system.registry._queues.get(name)
        try:
            while batch := left[:BATCH]:
                news = json.dumps([one[:2] for one in batch])  # as text, it is cheaper to copy
                is_far, granted = await self._system.invoke(
                    queue, WORKFLOW, ["news", declared and vars(declared), news]
                )
                del left[: len(batch)]
                for _, ticket, answer in batch:
                    if not answer.done():
                        answer.set_result(None if ticket.id in granted else is_far)
        finally:
            for *_, answer in self.news.pop(name):
                if not answer.done():
                    answer.set_result(None)
