"""The stream of replies of a blocking call: the iterator of the caller's thread, and the task that fills it."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Iterator
from types import TracebackType
from typing import Generic, TypeVar

from orbit_lite._base.runtime.blocking import HOST
from orbit_lite.rpc.client.handover import ToThread
from orbit_lite.rpc.client.loop_call import LoopCall
from orbit_lite.rpc.client.loop_thread import refuse_fork
from orbit_lite.rpc.client.watched import Watched
from orbit_lite.rpc.wire.metadata import Metadata

R = TypeVar("R")

#: The advice for a coroutine that makes a blocking call.
INSTEAD = "use Channel and await"


class Replies(Iterator[R], Generic[R]):
    """The replies of a call as they arrive, for one thread at a time. A few are read ahead.

    Iteration raises the call's error. `close`, leaving a `with` block or dropping the iterator cancels the call.
    """

    def __init__(self, outbox: ToThread[R], call: LoopCall[None], watched: Watched) -> None:
        self._outbox = outbox
        self._call = call
        self._watched = watched
        self._pid = os.getpid()

    @property
    def initial_metadata(self) -> Metadata | None:
        """Metadata from before the first reply; None until it arrives."""
        return None if self._watched.call is None else self._watched.call.initial_metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """Metadata from the end of the call; None until it arrives."""
        return None if self._watched.call is None else self._watched.call.trailing_metadata

    def __iter__(self) -> Replies[R]:
        return self

    def __next__(self) -> R:
        HOST.check_may_block(INSTEAD)
        refuse_fork(self._pid, "channel")
        try:
            return self._outbox.get()
        except KeyboardInterrupt:
            self.close()
            raise

    def close(self) -> None:
        """Cancel the call unless it has ended. The iterator yields nothing more."""
        if self._pid == os.getpid():
            self._outbox.close()
            self._call.cancel()

    def __enter__(self) -> Replies[R]:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_pid"):  # else Ctrl-C has cut `__init__` short
            self.close()


async def pump(replies: AsyncGenerator[R, None], outbox: ToThread[R], watched: Watched) -> None:
    """Move a call's replies into the queue for the calling thread. Cancelling this coroutine cancels the call at once.

    To achieve that, this function cancels the call explicitly. Closing the generator `replies` would not end the call:
    the call runs in a second generator inside betterproto, which stays open until it is garbage collected.

    Args:
        watched: gives access to the call, so that it can be cancelled.
    """
    try:
        async for reply in replies:
            await outbox.put(reply)
    finally:
        if watched.call is not None:
            await watched.call.cancel()
        await replies.aclose()
