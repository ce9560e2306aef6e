"""Relays updates from an actor on another node to the subscribers here, over as few streams as possible.

A task reads each stream at once, so a slow subscriber never blocks a shared connection. Each subscriber opens its own
stream. When two streams of one actor's events have reached the same cursor, all that follows is the same, so one of
them takes over the subscribers of the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from orbit_lite._base.background import create_task
from orbit_lite.actors.model.updates import Topic, Update
from orbit_lite.actors.subscriptions.feed import Inbox
from orbit_lite.actors.subscriptions.subscription import Attempt
from orbit_lite.model import AddressableReference


class _Stream:
    """One stream of updates from another node, with the inboxes of the subscribers that share it.

    Attributes:
        cursor: the cursor of the stream's last update. It is empty if that update was a draft, an unsaved value that
            has no cursor.
    """

    __slots__ = ("cursor", "inboxes", "task")

    task: asyncio.Task[None]

    def __init__(self, inbox: Inbox) -> None:
        self.cursor = ""
        self.inboxes = {inbox: None}


class Relays:
    """Receives the updates of actors on other nodes, and passes them to the subscribers in one event loop.

    Each subscriber begins with its own stream. Once two streams of one actor's events have reached the same cursor, one
    stream serves the subscribers of both.
    """

    def __init__(self) -> None:
        self._streams: dict[Inbox, _Stream] = {}
        #: By actor, and by whether drafts are included: the stream that takes over the subscribers of equal streams.
        self._shared: dict[tuple[AddressableReference, bool], _Stream] = {}

    async def relay(self, topic: Topic, source: AsyncGenerator[Update, None], inbox: Inbox) -> Attempt:
        """Read the updates of a topic from `source`, a stream from another node, and yield them in batches.

        Args:
            inbox: buffers the updates for this subscriber.
        """
        stream = self._streams[inbox] = _Stream(inbox)
        stream.task = create_task(self._read(stream, topic, source), name="read a subscription")
        try:
            while updates := await inbox.take():
                yield updates
        finally:
            stream = self._streams.pop(inbox)
            stream.inboxes.pop(inbox, None)
            if not stream.inboxes:
                stream.cursor = ""
                stream.task.cancel()

    async def _read(self, stream: _Stream, topic: Topic, source: AsyncGenerator[Update, None]) -> None:
        key, failure = (topic.actor, topic.with_drafts), None
        try:
            async with aclosing(source):
                async for update in source:
                    updates = [update]
                    for inbox in list(stream.inboxes):
                        inbox.put(updates)
                        if inbox.has_ended:
                            del stream.inboxes[inbox]
                    if not topic.method and update.cursor:
                        shared = self._shared.setdefault(key, stream)
                        if shared is not stream and shared.cursor == update.cursor:
                            self._streams |= dict.fromkeys(stream.inboxes, shared)
                            shared.inboxes |= stream.inboxes
                            stream.inboxes = {}
                    stream.cursor = update.cursor if stream.inboxes else ""
                    if not stream.inboxes:
                        break
        except Exception as error:  # noqa: BLE001  # the subscribers raise it
            failure = error
        finally:
            if self._shared.get(key) is stream:
                del self._shared[key]
            for inbox in stream.inboxes:
                inbox.end(failure)
