"""An event loop in a thread of its own, on which synchronous code runs its calls.

Only two things join a thread on the program's own loop: `close` of a blocking client, and closing a server on Windows'
default loop, which waits for the accepting thread so that the port is free.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, TypeVar

from orbit_lite._base.background import is_exiting, start_thread
from orbit_lite._base.runtime.blocking import HOST, refuse_outside_cells
from orbit_lite._base.runtime.greenlets import run_loop
from orbit_lite._base.system import PATIENCE
from orbit_lite.errors import ConfigurationError, ConnectError
from orbit_lite.rpc.client.handover import Waiting, loop_without_thread, post
from orbit_lite.rpc.client.loop_call import LoopCall

_log = logging.getLogger("orbit_lite.rpc")

_Result = TypeVar("_Result")


class LoopThread:
    """An event loop in a background thread, for a blocking client. It runs from the first `ready` until `stop`.

    This object has no reference to its owner, so the owner can be garbage collected. It has no lock, which Ctrl-C
    could leave taken. Instead, each thread first makes its change, and then looks at those of the others.

    Args:
        resource: an asynchronous context manager, such as a channel, that stays entered while the loop runs.
        kind: the resource's name in error messages, such as "channel".
        peer: the resource's address, for error messages.
        instead: the advice in the error that a caller gets if it blocks in a coroutine.
    """

    def __init__(self, resource: AbstractAsyncContextManager[object], kind: str, peer: str, instead: str) -> None:
        self._resource = resource
        self._kind, self._peer, self._instead = kind, peer, instead
        self._loop: asyncio.AbstractEventLoop | None = None
        self._threads: list[threading.Thread] = []  # several callers may start one; the first entry runs the loop
        self._starting = Waiting()
        self._failure: BaseException | None = None  # why the loop has not started
        self._calls: set[LoopCall[Any]] = set()
        self._stopping = asyncio.Event()
        self.is_closed = False
        self._pid = os.getpid()

    @property
    def is_running(self) -> bool:
        """Whether the loop has started in this process, and nobody has stopped it."""
        return self._loop is not None and not self.is_closed and self._pid == os.getpid()

    def ready(self) -> asyncio.AbstractEventLoop:
        """Return the background event loop, and start its thread if necessary.

        Raises ConfigurationError if it is called from a coroutine, or in a forked child of the process that has
        started the thread. Raises ConnectError after `stop`.
        """
        refuse_outside_cells(self._instead, self._loop)
        if not self._threads:  # the process may have forked before the first call
            self._pid = os.getpid()
        refuse_fork(self._pid, self._kind)
        if sys.is_finalizing():  # the thread never runs again
            raise self.closed_error()
        if self._loop is None and not self.is_closed:
            if not self._threads:
                self._start()
            self._starting.block_until(lambda: self._loop or self._failure or self.is_closed)
        if self._failure is not None:
            raise self._failure
        if self._loop is None or self.is_closed:
            raise self.closed_error()
        return self._loop

    def _start(self) -> None:
        try:
            start_thread(self._run, f"orbit-lite {self._peer}", _stop=self.stop)
        except ConfigurationError:
            if not is_exiting():
                raise
            self._loop = self._loop or loop_without_thread()

    def submit(self, call: LoopCall[_Result], begin: Callable[[], Coroutine[Any, Any, _Result]]) -> None:
        """Start a call on the loop that `ready` has returned. The end of that loop cancels it."""
        if self.is_closed or self._loop is None:
            raise self.closed_error()
        call.start(self._loop, begin, self._calls)

    def closed_error(self) -> ConnectError:
        """Return the error for a call after `stop`."""
        return ConnectError(f"the {self._kind} is closed", peer=self._peer, retryable=False)

    def stop(self) -> None:
        """Ask the loop to end."""
        if self._pid != os.getpid() or sys.is_finalizing():
            return
        self.is_closed = True
        self._starting.wake_threads()
        if self._threads and self._loop is not None:
            post(self._loop, self._stopping.set)

    def close(self) -> None:
        """Stop the loop and wait for its thread. In a forked child there is nothing to close."""
        self.stop()
        if self.is_closed and self._threads and (thread := self._threads[0]) is not threading.current_thread():
            while thread.is_alive() and not sys.is_finalizing():
                thread.join(PATIENCE)

    def _run(self) -> None:
        async def main() -> None:
            async with self._resource:
                self._loop = asyncio.get_running_loop()
                self._starting.wake_threads()
                if not self.is_closed:
                    await self._stopping.wait()

        self._threads.append(threading.current_thread())
        if self._threads[0] is not threading.current_thread() or self.is_closed:
            return
        try:
            run_loop(main())  # cancels what still runs at the end
        except BaseException as error:  # noqa: BLE001  # logged, or raised by `ready`
            if self._loop is None:
                self._failure = error
            else:
                _log.exception("event loop of %r ended", self._resource)
        finally:
            self.is_closed = True
            self._starting.wake_threads()
            self._cancel_calls()

    def _cancel_calls(self) -> None:
        for call in self._calls.copy():
            call.cancel()


class HostLoop(LoopThread):
    """Runs a blocking client's calls on the host's own event loop, without a thread. That loop outlives the client.

    Args:
        close: closes the client's resource. It is called on the loop.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, close: Callable[[], object], kind: str, peer: str, instead: str
    ) -> None:
        super().__init__(nullcontext(), kind, peer, instead)
        self._host_loop = loop
        self._close = close

    def ready(self) -> asyncio.AbstractEventLoop:
        """Return the host's loop. Raises ConfigurationError if the caller cannot block."""
        HOST.check_may_block(self._instead)
        self._loop = self._host_loop
        return self._loop

    def stop(self) -> None:
        """Cancel the running calls, and close the resource."""
        self.is_closed = True
        self._cancel_calls()
        self._host_loop.call_soon(self._close)


def refuse_fork(pid: int, kind: str) -> None:
    """Raise ConfigurationError if this process is a forked child of the process that has opened a resource.

    Args:
        pid: the process that has opened the resource.
        kind: the resource's name in the error's message, such as "channel".
    """
    if pid != os.getpid():
        raise ConfigurationError(f"this {kind} was opened by process {pid} before a fork: make another after it")
