"""Several processes that serve one port, each with its own event loop.

On Linux each has its own socket (SO_REUSEPORT), and the system spreads the connections. Elsewhere they share one.

The calling process does not serve. It reserves the port, starts the workers and restarts those that die. On SIGTERM or
SIGINT it tells all of them to stop. It uses a pipe to each worker, since Windows has no signals to send. The pipe also
closes when the parent dies, so that no worker is left behind.
"""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import os
import random
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from multiprocessing.connection import wait
from multiprocessing.context import BaseContext
from multiprocessing.process import BaseProcess
from types import FrameType
from typing import TYPE_CHECKING, Any

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.host import need_threads
from orbit_lite._base.system import PATIENCE
from orbit_lite._base.system.processes import START_METHOD
from orbit_lite._base.system.signals import TERMINATE, handling, handling_in_loop, note_stop_request, surviving_hang_up
from orbit_lite._base.system.sockets import BALANCES_PORTS, bound_socket
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.link.sockets import keep_from_children
from orbit_lite.rpc.server.binding import bind_for_workers

if TYPE_CHECKING:
    from multiprocessing.connection import _ConnectionBase

    from orbit_lite._base.system.forked import ForkedProgram


log = logging.getLogger("orbit_lite.rpc")

#: Delay before a dead worker is restarted. It grows while workers live for less than STABLE seconds.
RESTART = Backoff(0.1, 30.0)
STABLE = 10.0
#: Seconds after which workers are checked in any case: a dead worker's child may hide that it ended.
LOOK_AGAIN = 5.0


def _has_port(sock: socket.socket) -> bool:
    return sock.family in (socket.AF_INET, socket.AF_INET6)


class Worker:
    """Describes one worker process. `run_workers` passes it to your function `main` in that process.

    Your `main` should start a server on the socket `sock`, and serve until `await worker.stopping()` returns.
    """

    def __init__(self, index: int, sock: socket.socket) -> None:
        self.index = index
        """0, 1, … A restarted worker keeps its number."""
        self.sock = sock
        """A bound socket for `Server.start(sock=…)`."""
        self._port: int = sock.getsockname()[1] if _has_port(sock) else 0
        self._stopping = asyncio.Event()

    @property
    def port(self) -> int:
        """The port, the same in all workers."""
        return self._port

    @property
    def is_stopping(self) -> bool:
        """Whether this worker process has been told to stop."""
        return self._stopping.is_set()

    async def stopping(self) -> None:
        """Wait until this worker process is told to stop.

        After this returns, your `main` should drain its server and return. It has the `grace` seconds of `run_workers`
        for that.
        """
        await self._stopping.wait()


Main = Callable[[Worker], Coroutine[Any, Any, None]]
#: What a worker process runs. It gets the worker, and its pipe to the parent.
_Entry = Callable[[Worker, "_ConnectionBase[bytes, bytes]"], None]


def run_workers(
    main: Main,
    *,
    workers: int,
    host: str | None = None,
    port: int = 0,
    grace: float = 30.0,
    on_bound: Callable[[int], object] | None = None,
    start_method: str | None = None,
) -> None:
    """Run `main(worker)` in `workers` processes until SIGTERM or SIGINT, and return when all of them have ended.

    On Linux, another program that uses SO_REUSEPORT may serve the port already. Then both get connections, and a
    warning is logged. SIGHUP is ignored, unless the program handles it or its terminal has closed.

    Args:
        host: None listens on all IPv4 interfaces.
        port: 0 chooses a free port, the same for all workers.
        grace: the seconds after the signal until the remaining workers are killed.
        on_bound: called with the port before the first worker starts.
        start_method: as in multiprocessing. The default is "fork" on Linux, else "spawn". For "spawn", `main` must be
            importable, and this call must be under `if __name__ == "__main__"`.

    Raises:
        IoError: the address is not available.
        ConfigurationError: this is not the main thread, or an event loop is running in it.
    """
    if workers < 1:
        raise ConfigurationError(f"workers={workers}: must be at least 1")
    if threading.current_thread() is not threading.main_thread():
        raise ConfigurationError("run_workers handles signals, which only the main thread can")
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        raise ConfigurationError("run_workers in a coroutine would stop its event loop")
    need_threads("a worker")
    multiprocessing.freeze_support()  # or each worker that a frozen program spawns would start workers
    with bind_for_workers(host, port) as reserved:
        bound = reserved.getsockname()[1]
        log.info("%d workers on port %d", workers, bound)
        if on_bound is not None:
            on_bound(bound)
        context = multiprocessing.get_context(start_method or START_METHOD)
        _Supervisor([partial(_run_main, main, grace)] * workers, reserved, grace, context).run()


# ---------------------------------------------------------------- the parent


class _Place:
    """The supervisor's record of one worker: its current process, and when it may be restarted."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.process: BaseProcess | ForkedProgram | None = None
        self.control: _ConnectionBase[bytes, bytes] | None = None
        self.started = 0.0
        self.next_start = 0.0
        self.failures = 0

    def failed(self, now: float) -> float:
        """Record that the worker process has died or could not start. Return the seconds until it is started again."""
        self.failures += 1
        delay = RESTART.after(self.failures, random.random())
        self.next_start = now + delay
        return delay


class _Supervisor:
    def __init__(self, entries: Sequence[_Entry], reserved: socket.socket, grace: float, context: BaseContext) -> None:
        self._entries = entries  # one for each worker
        self._reserved = reserved
        self._is_balanced = BALANCES_PORTS and _has_port(reserved)  # else all workers accept on `reserved`
        self._grace = grace
        self._context = context
        self._places = [_Place(index) for index in range(len(entries))]
        self._stop: str | None = None  # why the workers must stop
        self._wake, self._waker = multiprocessing.Pipe(duplex=False)

    def run(self) -> None:
        """Keep the workers running until a signal arrives, then end them."""
        try:
            with surviving_hang_up(), handling((*TERMINATE, signal.SIGINT), self._signalled):
                while self._stop is None:
                    self._start_due()
                    self._wait(min((place.next_start for place in self._places if not place.process), default=None))
                    self._bury()
                log.info("%s: stopping the workers", self._stop)
                self._end_all()
        finally:
            self._kill_all()
            self._wake.close()
            self._waker.close()

    def _signalled(self, number: int, frame: FrameType | None) -> None:
        if self._stop is None:
            self._stop = signal.Signals(number).name
            self._waker.send_bytes(b"signal")

    def _wait(self, until: float | None) -> None:
        """Wait until a worker ends, a signal arrives, or the given time."""
        timeout = LOOK_AGAIN if until is None else min(LOOK_AGAIN, max(0.0, until - time.monotonic()))
        with suppress(InterruptedError):  # Windows raises it after Ctrl-C
            if self._wake in wait([self._wake, *self._watched()], min(timeout, PATIENCE or timeout)):
                self._wake.recv_bytes()

    def _watched(self) -> list[Any]:
        """Return the objects that end `_wait` when they are ready."""
        return [place.process.sentinel for place in self._places if place.process is not None]

    def _start_due(self) -> None:
        now = time.monotonic()
        for place in self._places:
            if place.process is None and place.next_start <= now and self._stop is None:
                try:
                    self._start(place)
                except OSError as error:  # the system has no process or socket left at the moment
                    delay = place.failed(now)
                    log.error("worker %d cannot start, next attempt in %.1f s: %s", place.index, delay, error)

    def _start(self, place: _Place) -> None:
        sock = self._reserved
        if self._is_balanced:
            address = self._reserved.getsockname()
            sock = bound_socket(sock.family, address, reuse_port=True)
        theirs, ours = multiprocessing.Pipe()
        # A forked child has copies of everything open here. It must close its copies of the pipes: otherwise its
        # siblings would not notice the parent's death.
        copies: list[Any] = []
        if self._context.get_start_method() == "fork":
            others = [other.control for other in self._places if other.control is not None]
            copies = [*others, ours, self._wake, self._waker, *([self._reserved] if self._is_balanced else [])]
        try:
            work = partial(_work, self._entries[place.index], place.index, sock, theirs, copies=copies)
            process = self._make_process(work, f"worker {place.index}")
            process.start()
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
            if self._is_balanced:
                sock.close()
        place.process, place.control, place.started = process, ours, time.monotonic()
        log.info("worker %d is process %d", place.index, process.pid)

    def _make_process(self, work: Callable[[], None], name: str) -> BaseProcess | ForkedProgram:
        make: type[BaseProcess] = self._context.Process  # type: ignore[attr-defined]  # only BaseContext lacks it
        return make(target=work, name=name, daemon=False)

    def _bury(self) -> None:
        """Clean up after workers that have ended, and schedule their successors."""
        for place in self._places:
            process = place.process
            if process is None or process.is_alive():
                continue
            now = time.monotonic()
            if now - place.started > STABLE:
                place.failures = 0
            delay = place.failed(now)
            if self._stop is None:
                log.warning(
                    "worker %d, process %d, ended with %s: starting it again in %.1f s",
                    place.index,
                    process.pid,
                    process.exitcode,
                    delay,
                )
            self._forget(place)

    def _forget(self, place: _Place) -> None:
        if place.process is not None:
            place.process.join()
            place.process.close()
        if place.control is not None:
            place.control.close()
        place.process = place.control = None

    def _end_all(self) -> None:
        """Tell all workers to stop, and wait for them within the grace period."""
        if not self._is_balanced:
            self._reserved.close()  # else new clients would wait for workers that no longer accept
        for place in self._places:
            if place.control is not None:
                with suppress(OSError):  # it has ended already
                    place.control.send_bytes(b"stop")
        deadline = time.monotonic() + self._grace
        while any(place.process for place in self._places) and time.monotonic() < deadline:
            self._wait(deadline)
            self._bury()

    def _kill_all(self) -> None:
        for place in self._places:
            if place.process is not None:
                if place.process.is_alive():
                    log.warning("worker %d did not end in time: killed", place.index)
                    place.process.kill()
                self._forget(place)


# ---------------------------------------------------------------- the worker


def _work(
    entry: _Entry,
    index: int,
    sock: socket.socket,
    control: _ConnectionBase[bytes, bytes],
    *,
    copies: Iterable[_ConnectionBase[bytes, bytes] | socket.socket],
) -> None:
    """The entry point of a worker process: set up its signals, and run `entry`.

    Args:
        copies: the pipes and sockets that the worker has inherited from its parent, and must close.
    """
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes; the parent tells the workers to stop
    for copy in copies:
        copy.close()
    try:
        with surviving_hang_up():
            entry(Worker(index, keep_from_children(sock)), control)
    except Exception:
        log.exception("worker %d failed", index)
        sys.exit(1)
    finally:
        sock.close()


def _run_main(main: Main, grace: float, worker: Worker, control: _ConnectionBase[bytes, bytes]) -> None:
    asyncio.run(_serve(main, worker, control, grace))


async def _serve(main: Main, worker: Worker, control: _ConnectionBase[bytes, bytes], grace: float) -> None:
    loop = asyncio.get_running_loop()

    def stop() -> None:
        if not worker.is_stopping:
            note_stop_request(signal.SIGTERM)  # the parent's word and a signal to all processes are the same request
            worker._stopping.set()

    def listen() -> None:
        try:
            control.recv_bytes()
            is_orphan = False
        except (EOFError, OSError, TypeError):  # TypeError: the ending worker has closed the pipe during this read
            is_orphan = True
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(stop)
        if is_orphan:
            time.sleep(grace)
            os._exit(1)  # the parent is gone and cannot kill this process

    threading.Thread(target=listen, name="parent", daemon=True).start()
    with handling_in_loop(TERMINATE, stop):
        await main(worker)
