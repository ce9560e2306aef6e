"""Close connections before their event loop closes: afterwards asyncio can neither use nor close them.

asyncio has no hook for that, so this module wraps the `close` method of each loop that needs one. A task would not do:
`asyncio.run` cancels it while other tasks still make calls, and a plain `loop.close()` never runs it again.

The wrapper runs a loop of asyncio or uvloop once more. It never runs another library's loop: qasync's, for example,
would start the Qt application again. It closes the sockets of such a loop directly, and a client forgets the remains at
its next call.

A client outlives its loops. So each of its tasks, and each wait that it keeps a record of, goes through
`cancel_before_close`, and leaves the client as if it had never begun when it is cancelled.

Resolvers and a pool's clean-up resume with the next loop's first call.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite._base.background import create_task, in_forked_child
from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.internals import abandon_task, finish_closing_transports, running_loop
from orbit_lite._base.runtime.nesting import is_known
from orbit_lite._base.runtime.outcomes import Outcome

_Owner = TypeVar("_Owner")
_Future = TypeVar("_Future", bound=asyncio.Future[Any])

#: How often a closing loop ends what has begun meanwhile. A task of the program may go on making calls for ever.
_ROUNDS = 10
#: Seconds that a closing loop waits in each round for cancelled tasks, which may run the program's resolver.
_CANCEL_GRACE = 0.5


def before_close(
    loop: asyncio.AbstractEventLoop, close: Callable[[], Awaitable[None]], drop: Callable[[], object] = lambda: None
) -> Callable[[], object]:
    """Register `close` to be awaited in the loop just before the program closes that loop.

    Return a function that removes the registration. Until then, the loop holds a strong reference to `close`.

    If we may not run the loop, `drop` is called instead. It must schedule nothing.

    Neither is called if the loop is garbage collected without being closed, or if a forked child closes the loop.
    """
    hook = _hook_of(loop)
    hook.closers[close] = drop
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
        self.closers: dict[Callable[[], Awaitable[None]], Callable[[], object]] = {}
        self.pending: dict[asyncio.Future[Any], None] = {}
        self._loop = loop
        self._close_loop = loop.close
        _hooks.add(self)
        with suppress(AttributeError):  # a loop without a __dict__ leaves its sockets to the garbage collector
            loop.close = self  # type: ignore[method-assign]

    def __call__(self) -> None:
        loop = self._loop
        is_foreign = not is_known(loop) and type(loop).run_forever is not asyncio.BaseEventLoop.run_forever
        try:
            if self not in _hooks or loop.is_closed() or loop.is_running():
                return
            if is_foreign or running_loop() is not None:
                self._drop_all()
            else:
                self._run_to_end_all()
        finally:
            self._close_loop()
            _hooks.discard(self)

    def _drop_all(self) -> None:
        for drop in list(self.closers.values()):
            drop()
        self.closers.clear()
        for future in list(self.pending):
            if isinstance(future, Outcome):
                abandon_task(future.task)
            elif isinstance(future, asyncio.Task):
                abandon_task(future)
        finish_closing_transports(self._loop)  # such as those of the dials that have just ended

    def _run_to_end_all(self) -> None:
        loop = self._loop
        for _ in range(_ROUNDS):
            if not (self.closers or self.pending):
                break
            closing = create_task(self._end_all(), name="close connections", loop=loop)
            closing.add_done_callback(lambda _: loop.stop())
            while not closing.done():  # a `stop` of the program may be pending
                loop.run_forever()
            closing.result()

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
