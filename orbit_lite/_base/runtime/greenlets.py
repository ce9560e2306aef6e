"""Run an event loop in a thread that gevent may have turned into a greenlet.

asyncio keeps its running loop for each thread of the system, which all greenlets share: they would seem to be inside
our loop, and could start no other. Any lock or log handler may switch greenlets, so each switch swaps that state.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Coroutine
from typing import Any

from orbit_lite._base.background import is_exiting
from orbit_lite._base.runtime.internals import enter_task, leave_task, running_loop, set_running_loop

#: For each greenlet with a loop, the arguments of `_swap`: its own state while it waits, the others' while it runs.
_put_aside: dict[object, tuple[Any, ...]] = {}


def run_loop(main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine in a new event loop, like `asyncio.run`, in a background thread that may be a gevent greenlet."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        _run_in_thread(main)
        return
    greenlet = sys.modules["greenlet"]
    this = greenlet.getcurrent()
    if not hasattr(this.parent, "orbit_lite_tracer"):  # the hub: there is one for each thread of the system
        this.parent.orbit_lite_tracer = _Tracer(greenlet.gettrace())
        greenlet.settrace(this.parent.orbit_lite_tracer)
    _put_aside[this] = _swap(None, None, (None, None))
    try:
        with asyncio.Runner(loop_factory=_cooperative_loop) as runner:
            task = runner.get_loop().create_task(main)
            while not task.done():
                try:
                    runner.get_loop().run_until_complete(task)
                except (KeyboardInterrupt, SystemExit) as error:  # a signal's handler runs in any greenlet
                    this.parent.handle_system_error(type(error), error)  # raises it in the main one
    finally:
        _swap(*_put_aside.pop(this))


def _run_in_thread(main: Coroutine[Any, Any, None]) -> None:
    runner = asyncio.Runner()
    try:
        runner.run(main)
    finally:
        try:
            runner.close()
        except RuntimeError:  # it has closed the loop, but Python 3.12 refuses it the thread that joins the executor
            if not is_exiting():
                raise


class _Tracer:
    def __init__(self, earlier: Any) -> None:
        self._earlier = earlier

    def __call__(self, event: str, origin_and_target: tuple[object, object]) -> None:
        for one in origin_and_target:
            if one in _put_aside:
                _put_aside[one] = _swap(*_put_aside[one])
        if self._earlier is not None:
            self._earlier(event, origin_and_target)


def _swap(loop: Any, task: Any, hooks: tuple[Any, Any]) -> tuple[Any, ...]:
    """Set the thread's running loop, current task and async generator hooks, and return their previous values."""
    old_loop, old_task, old_hooks = running_loop(), None, sys.get_asyncgen_hooks()
    if old_loop is not None and (old_task := asyncio.current_task(old_loop)) is not None:
        leave_task(old_loop, old_task)
    set_running_loop(loop)
    if task is not None:
        enter_task(loop, task)
    sys.set_asyncgen_hooks(*hooks)
    return old_loop, old_task, old_hooks


def _cooperative_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop that lets other greenlets run while it waits for I/O.

    It uses gevent's selector directly. So it depends neither on asyncio's event loop policy, nor on which modules
    gevent has monkey-patched.
    """
    from gevent.selectors import GeventSelector  # noqa: PLC0415

    pid = os.getpid()

    class Selector(GeventSelector):  # type: ignore[misc]
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            ready = list(super().select(timeout))
            if os.getpid() != pid:  # unlike a thread, a greenlet survives a fork, and would repeat the parent's calls
                for descriptor in list(self.get_map()):  # the finalizers of transports fail on a closed selector
                    self.unregister(descriptor)
                threading.Event().wait()
            return ready

    return asyncio.SelectorEventLoop(Selector())
