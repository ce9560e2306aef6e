"""Close connections before their event loop closes: afterwards asyncio can neither use nor close them.

asyncio has no hook for that, so this module wraps the `close` method of each loop that needs one. A task would not do:
`asyncio.run` cancels it while other tasks still make calls, and a plain `loop.close()` never runs it again.

The wrapper runs the loop once more, which another library's loop may refuse, as trio-asyncio's does. So such a loop
also cleans up at the end of its `shutdown_asyncgens`, which follows the end of its tasks. If a loop closes without any
cleanup, a client drops the remains at its next call: see `LoopClaim`.

A client outlives its loops. So each of its tasks, and each wait that it keeps a record of, goes through
`cancel_before_close`, and leaves the client as if it had never begun when it is cancelled.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite._runtime.futures import settle
from orbit_lite._runtime.internals import NEST_ATTRIBUTE, THREAD_ID, running_loop
from orbit_lite._runtime.nesting import is_known
from orbit_lite.background import create_task, in_forked_child
from orbit_lite.errors import ConfigurationError

_Owner = TypeVar("_Owner")
_Future = TypeVar("_Future", bound=asyncio.Future[Any])

#: How often a closing loop ends what has begun meanwhile. A task of the program may go on making calls for ever.
_ROUNDS = 10
#: Seconds that a closing loop waits in each round for cancelled tasks, which may run the program's resolver.
_CANCEL_GRACE = 0.5


def before_close(loop: asyncio.AbstractEventLoop, close: Callable[[], Awaitable[None]]) -> Callable[[], object]:
    """Register `close` to be awaited in the loop just before the program closes that loop.

    Return a function that removes the registration. Until then, the loop holds a strong reference to `close`.

    `close` is not called if the loop is garbage collected without being closed, or if a forked child closes the loop.
    """
    hook = _hook_of(loop)
    hook.closers[close] = None
    return partial(hook.closers.pop, close, None)


def cancel_before_close(future: _Future) -> _Future:
    """Arrange to cancel a task or future if it is still pending when the program closes its loop, and return it."""
    hook = _hook_of(future.get_loop())
    hook.pending[future] = None
    future.add_done_callback(hook.pending.pop)
    return future


class News:
    """Lets tasks wait for the next call of `wake`.

    Unlike an `asyncio.Event`, it is not bound to one event loop. When a loop is closed, its waiting tasks are dropped.
    """

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[None], None] = {}

    @property
    def is_awaited(self) -> bool:
        """Whether any task waits."""
        return bool(self._waiters)

    async def wait(self) -> None:
        """Wait for the next `wake`."""
        waiter = cancel_before_close(asyncio.get_running_loop().create_future())
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._waiters[waiter]

    def wake(self) -> None:
        """Wake the tasks that wait now."""
        settle(list(self._waiters), None)


class LoopClaim:
    """Lets one event loop at a time use the connections to a server.

    A connection or a task works only in the loop that made it. So a loop keeps its claim while it has any of those, and
    calls from other loops are refused meanwhile. A loop that is closed has no claim.

    Args:
        peer: the server's name in errors.

    Attributes:
        loop: the loop that took the claim last.
        holders: the connections and tasks that keep the claim. Only their own loop adds and removes them.
    """

    def __init__(self, peer: str) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._peer = peer
        self._reset()
        reset_after_fork[self] = LoopClaim._reset

    def _reset(self) -> None:
        self.holders: set[object] = set()
        self._lock = threading.Lock()

    @property
    def has_remains(self) -> bool:
        """Whether the loop was closed without ending its connections and tasks."""
        return bool(self.holders) and self.loop is not None and self.loop.is_closed()

    @property
    def is_resting(self) -> bool:
        """Whether a loop keeps the claim that is open, but does not run."""
        return bool(self.holders) and self.loop is not None and not (self.loop.is_running() or self.loop.is_closed())

    def is_here(self) -> bool:
        """Return whether the running loop took the claim last. Each call asks this, so it avoids a system call."""
        loop = self.loop
        if getattr(loop, THREAD_ID, None) == threading.get_ident() and not hasattr(loop, NEST_ATTRIBUTE):
            return True
        return loop is asyncio.get_running_loop()

    def check(self) -> None:
        """Raise ConfigurationError if another open loop has the claim."""
        if self.holders and not self.is_here() and not self.has_remains:
            raise ConfigurationError(
                "this client is in use in another event loop, which is still open. A channel or a pool serves one "
                "loop at a time: close that loop first, or give each loop its own client. "
                "Threads can share a BlockingChannel",
                peer=self._peer,
            )

    def take(self) -> bool:
        """Claim the connections for the running loop, at least until its next turn. Raises ConfigurationError.

        Returns:
            Whether the previous loop was closed without ending its connections and tasks. The caller must drop those.
        """
        if self.holders and self.is_here():
            return False
        loop = asyncio.get_running_loop()
        this_turn = object()
        with self._lock:
            self.check()
            has_remains = self.has_remains
            self.loop = loop
            self.holders = {this_turn}
        loop.call_soon(self.holders.discard, this_turn)
        return has_remains

    def keep_during(self, task: asyncio.Task[Any]) -> None:
        """Keep the claim for a task's loop until the task has ended."""
        self.loop = task.get_loop()
        self.holders.add(task)
        task.add_done_callback(self.holders.discard)


def _hook_of(loop: asyncio.AbstractEventLoop) -> _Hook:
    """Return the `_Hook` that replaces a loop's `close` method. The first call for a loop installs the hook."""
    hook = loop.close
    if isinstance(hook, _Hook) and hook in _hooks:
        return hook
    return _Hook(loop)


class _Hook:
    """A replacement for an event loop's `close` method, which cleans up before it closes the loop.

    It cancels the futures that were passed to `cancel_before_close`, and awaits the functions that were passed to
    `before_close`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.closers: dict[Callable[[], Awaitable[None]], None] = {}
        self.pending: dict[asyncio.Future[Any], None] = {}
        self._loop = loop
        self._close_loop = loop.close
        self._is_foreign = not is_known(loop) and type(loop).run_forever is not asyncio.BaseEventLoop.run_forever
        _hooks.add(self)
        with suppress(AttributeError):  # a loop without a __dict__ leaves its sockets to the garbage collector
            loop.close = self  # type: ignore[method-assign]
            if self._is_foreign:
                loop.shutdown_asyncgens = partial(self._end_after, loop.shutdown_asyncgens)  # type: ignore[method-assign]
                loop.call_soon_threadsafe(self._begin_generator, context=Context())

    def _begin_generator(self) -> None:
        """Give the loop an asynchronous generator, since trio-asyncio skips `shutdown_asyncgens` if it has none."""

        async def rest() -> AsyncGenerator[None]:
            yield

        self._generator = rest()  # the loop refers to it only weakly
        next(self._generator.asend(None).__await__(), None)

    async def _end_after(self, shut_down: Callable[[], Awaitable[None]]) -> None:
        await shut_down()
        if self in _hooks:
            for _ in range(_ROUNDS):
                await self._end_all()

    def _can_run_loop(self) -> bool:
        """Return whether we can run the loop now. With another library's loop, find that out by running one turn."""
        loop = self._loop
        if self not in _hooks or loop.is_closed() or loop.is_running() or running_loop() is not None:
            return False
        has_run = not self._is_foreign

        def stop() -> None:
            nonlocal has_run
            has_run = True
            loop.stop()

        if self._is_foreign:
            with suppress(Exception):  # each library refuses in its own way
                loop.call_soon(stop)
                loop.run_forever()
        return has_run

    def __call__(self) -> None:
        loop = self._loop
        try:
            for _ in range(_ROUNDS):
                if not (self.closers or self.pending) or not self._can_run_loop():
                    break
                closing = create_task(self._end_all(), name="close connections", loop=loop)
                closing.add_done_callback(lambda _: loop.stop())
                while not closing.done():  # a `stop` of the program may be pending
                    loop.run_forever()
                closing.result()
        finally:
            self._close_loop()
            _hooks.discard(self)

    async def _end_all(self) -> None:
        # All at once, as `asyncio.run` does: a call that still waited would replace its cancelled dial.
        if pending := list(self.pending):
            for future in pending:
                future.cancel()
            await asyncio.wait(pending, timeout=_CANCEL_GRACE)
        for close in list(self.closers):
            if close in self.closers:
                del self.closers[close]
                await close()


#: The hooks that may run their loops. The garbage collector removes a hook before it closes a dropped loop.
_hooks: WeakSet[_Hook] = WeakSet()
in_forked_child(_hooks.clear)


def when_left_to_parent(loop: asyncio.AbstractEventLoop, owner: _Owner, leave: Callable[[_Owner], None]) -> None:
    """After a fork, call `leave(owner)` in the child process if that child will never run `loop`.

    That is certain in two cases: the loop was running at the time of the fork, or the child was started by
    multiprocessing.

    After a plain `os.fork` while the loop is not running, `leave` is not called. Such a child may go on to run the
    loop, as when a program turns itself into a daemon.
    """

    def in_child(owner: _Owner) -> None:
        if loop.is_running():
            leave(owner)
        elif (multiprocessing_util := sys.modules.get("multiprocessing.util")) is not None:
            multiprocessing_util.register_after_fork(owner, leave)

    reset_after_fork[owner] = in_child


def _reset_all() -> None:
    for owner, reset in list(reset_after_fork.items()):
        reset(owner)


#: Objects that hold an event loop, each with the function that a forked child calls on it to leave that to the parent.
reset_after_fork: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()
in_forked_child(_reset_all)
