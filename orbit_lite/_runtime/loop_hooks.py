"""Close connections before their event loop closes: afterwards asyncio can neither use nor close them.

asyncio has no hook for that, so this module wraps the `close` method of each loop that needs one. A task would not do:
`asyncio.run` cancels it while other tasks still make calls, and a plain `loop.close()` never runs it again.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite._runtime.internals import running_loop
from orbit_lite.background import create_task, in_forked_child

_Owner = TypeVar("_Owner")


def before_close(loop: asyncio.AbstractEventLoop, close: Callable[[], Awaitable[None]]) -> Callable[[], object]:
    """Await `close()` in the loop when the program closes the loop. Return a function that cancels this.

    The loop keeps `close` alive. Nothing runs if the loop is only dropped, or closed in a forked child.
    """
    hook = loop.close
    if not isinstance(hook, _Hook) or hook not in _hooks:
        hook = _Hook(loop)
        with suppress(AttributeError):  # a loop without a __dict__ leaves its sockets to the garbage collector
            loop.close = hook  # type: ignore[method-assign]
    hook.closers[close] = None
    return partial(hook.closers.pop, close, None)


class _Hook:
    """Takes the place of a loop's `close`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.closers: dict[Callable[[], Awaitable[None]], None] = {}
        self._loop = loop
        self._close_loop = loop.close
        _hooks.add(self)

    def __call__(self) -> None:
        loop = self._loop
        try:
            if self.closers and self in _hooks and not loop.is_running() and running_loop() is None:
                closing = create_task(self._close_all(), name="close connections", loop=loop)
                closing.add_done_callback(lambda _: loop.stop())
                while not closing.done():  # a `stop` of the program may be pending
                    loop.run_forever()
                closing.result()
        finally:
            self._close_loop()
            _hooks.discard(self)

    async def _close_all(self) -> None:
        while self.closers:
            close = next(iter(self.closers))
            del self.closers[close]
            await close()


#: The hooks that may run their loops. The garbage collector removes a hook before it closes a dropped loop.
_hooks: WeakSet[_Hook] = WeakSet()
in_forked_child(_hooks.clear)


def when_left_to_parent(loop: asyncio.AbstractEventLoop, owner: _Owner, leave: Callable[[_Owner], None]) -> None:
    """Call `leave(owner)` in each forked child that will not run the loop.

    A child cannot run a loop that was running, and a child of multiprocessing never returns to it. But after a plain
    `os.fork` beside a resting loop, the child may be the process that goes on, as a daemon does.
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
