"""Serves in supervised worker processes."""

from __future__ import annotations

import atexit
import json
import logging
import multiprocessing.util
import os
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any

from orbit_lite._base.system.forked import ForkedProgram
from orbit_lite._base.system.processes import START_METHOD
from orbit_lite._base.system.signals import (
    REPORT,
    handling_if_unused,
    is_same_request,
    note_stop_request,
)
from orbit_lite._base.system.sockets import BACKLOG, BALANCES_PORTS, bound_socket
from orbit_lite.cli.runner.processes import OnReady, listen_at_ports
from orbit_lite.cli.runner.serving import CLEANUP, Serving
from orbit_lite.cli.runner.settings import HttpSockets, Settings
from orbit_lite.cli.runner.shared_socket import SharedSocket
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.rpc.link.sockets import keep_from_children
from orbit_lite.rpc.server.binding import bind_for_workers
from orbit_lite.rpc.server.workers import Worker, _Entry, _Place, _run_main, _Supervisor
from orbit_lite.services.app.open_calls import listing_on_signal
from orbit_lite.telemetry.logs import configure_logging

if TYPE_CHECKING:
    from multiprocessing.connection import _ConnectionBase
    from multiprocessing.process import BaseProcess


_log = logging.getLogger("orbit_lite.run")


def serve_in_workers(settings: Settings, on_ready: OnReady, workers: int, *, has_launcher: bool) -> None:
    """Serve in worker processes until a signal arrives. Raises OrbitError if they cannot start.

    Args:
        has_launcher: a program of the user's has called the command in its own process.
    """
    configure_logging(settings.log_level, settings.log_format)
    with ExitStack() as sockets:
        with ExitStack() as probes:  # unlike `_reserve`, it refuses a port that others are willing to share
            _, _, ports = listen_at_ports(settings, probes)
        shared = None
        if settings.path is None:
            reserved = sockets.enter_context(_reserve(settings.bind, ports.grpc or 0))
        else:
            shared = sockets.enter_context(closing(SharedSocket(settings.path, settings.socket_mode)))
            reserved = shared.listener

        def announce(services: list[str]) -> None:
            if shared is not None:
                shared.take_path()
            on_ready(ports, services)

        entries = [partial(_work, settings, None)] * workers
        if ports.http is not None:
            http = sockets.enter_context(_reserve(settings.bind, ports.http))
            on_loopback = partial(bound_socket, socket.AF_INET, ("127.0.0.1", 0), backlog=BACKLOG)
            metrics = [sockets.enter_context(on_loopback()) for _ in range(workers)]
            metrics_ports = tuple(sock.getsockname()[1] for sock in metrics)
            # A worker gets no other worker's socket: when PyPy receives a socket, it makes all its copies blocking.
            entries = [partial(_work, settings, HttpSockets(http, sock, metrics_ports)) for sock in metrics]
        grace = settings.drain_timeout + CLEANUP
        _StrictSupervisor(
            entries,
            reserved,
            grace,
            on_ready=announce,
            on_stop=sockets.close,
            has_launcher=has_launcher,
        ).run()


def _reserve(host: str, port: int) -> socket.socket:
    """Bind a port for the workers, so that a second command is refused even before they listen."""
    reserved = bind_for_workers(host, port)
    if BALANCES_PORTS:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    return reserved


def _listener_for(reserved: socket.socket) -> socket.socket:
    """Return the socket on which a worker serves a reserved port: a socket of its own, where the system allows that."""
    if not BALANCES_PORTS:
        reserved.setblocking(False)  # other workers accept on it already
        return reserved
    with reserved:
        return bound_socket(reserved.family, reserved.getsockname(), reuse_port=True)


def _work(settings: Settings, http: HttpSockets | None, worker: Worker, control: _ConnectionBase[bytes, bytes]) -> None:
    """Serve in a worker. Send the supervisor one report: the names of the services, or why the start has failed."""

    def report(**fields: object) -> None:
        with suppress(OSError):  # the supervisor has ended
            control.send_bytes(json.dumps(fields).encode())

    async def main(worker: Worker) -> None:
        await serving.run(worker.stopping, lambda names: report(services=names))

    worker.sock.setblocking(False)
    if http is not None:
        http = http._replace(listener=keep_from_children(_listener_for(http.listener)))
    try:
        with listing_on_signal() as servers:
            serving = Serving(settings, worker.sock, http, servers)
            _run_main(main, settings.drain_timeout + CLEANUP, worker, control)
    except OrbitError as error:
        report(error=error.message)
        sys.exit(1)


def _work_spawned(work: Callable[[], None]) -> None:
    """Run a spawned worker, and then end its threads and executors, which is Python's first step of exiting.

    Before Python 3.13, multiprocessing may first wait for the processes of an executor, which nobody has told to end.
    """
    try:
        work()
    finally:
        if sys.version_info < (3, 13):
            threading._shutdown()  # type: ignore[attr-defined]


def _work_under_launcher(work: Callable[[], None]) -> None:
    """Run a worker that multiprocessing has forked, and then the `atexit` handlers that the worker has registered.

    From Python 3.13 on, multiprocessing does that itself.
    """
    if sys.version_info >= (3, 13):
        work()
    else:
        atexit._clear()
        atexit.register(multiprocessing.util._exit_function)  # type: ignore[attr-defined]
        try:
            _work_spawned(work)
        finally:
            atexit._run_exitfuncs()


class _StrictSupervisor(_Supervisor):
    """The supervisor of `run_workers`, but it gives up on workers that cannot start, and obeys a second signal.

    At first, every worker must start. Later, a replacement that fails is tried again as long as another worker serves.

    Args:
        on_ready: called with the names of the services, once all workers serve.
        on_stop: closes the supervisor's sockets, so that a successor can have the ports during the drain.
        has_launcher: the process has a user's `finally` blocks and exit handlers, which no worker may run.
    """

    def __init__(
        self,
        entries: Sequence[_Entry],
        reserved: socket.socket,
        grace: float,
        *,
        on_ready: Callable[[list[str]], None],
        on_stop: Callable[[], None],
        has_launcher: bool,
    ) -> None:
        super().__init__(entries, reserved, grace, multiprocessing.get_context(START_METHOD))
        self._on_ready = on_ready
        self._on_stop = on_stop
        self._has_launcher = has_launcher
        self._starting: set[_Place] = set()
        self._serving: set[_Place] = set()
        self._has_started = False
        self._failure = ""

    def run(self) -> None:
        with handling_if_unused(REPORT, self._pass_on):
            super().run()
        if self._failure:
            raise ConfigurationError(self._failure)

    def _pass_on(self, number: int, frame: FrameType | None) -> None:
        """Send a signal to the workers that serve. It would kill one that has not installed its handler yet."""
        for place in self._serving:
            with suppress(OSError, ValueError):  # the worker has ended, or the signal has interrupted `_forget`
                if place.process is not None and place.process.pid is not None:
                    os.kill(place.process.pid, number)

    def _signalled(self, number: int, frame: FrameType | None) -> None:
        if self._stop is None:
            note_stop_request(number)
            super()._signalled(number, frame)
            return
        if is_same_request(number):
            return
        for place in self._places:
            if place.process is not None:
                with suppress(ValueError):  # the signal has interrupted `_forget`
                    place.process.kill()

    def _make_process(self, work: Callable[[], None], name: str) -> BaseProcess | ForkedProgram:
        if START_METHOD != "fork":
            return super()._make_process(partial(_work_spawned, work), name)
        if self._has_launcher:
            return super()._make_process(partial(_work_under_launcher, work), name)

        def work_forked() -> None:
            self._places = []  # the worker exits through `run`, which would kill the other workers
            work()

        return ForkedProgram(work_forked, name)

    def _start(self, place: _Place) -> None:
        super()._start(place)
        self._starting.add(place)

    def _watched(self) -> list[Any]:
        # One object for each worker, since Windows waits for at most 63. A worker's end also closes its pipe.
        return [
            place.control if place in self._starting else place.process.sentinel
            for place in self._places
            if place.process is not None
        ]

    def _bury(self) -> None:
        for place in list(self._starting):
            self._read_report(place)
        super()._bury()

    def _forget(self, place: _Place) -> None:
        if place in self._starting:
            self._read_report(place)
        self._starting.discard(place)
        self._serving.discard(place)
        super()._forget(place)

    def _read_report(self, place: _Place) -> None:
        """Act on the report of a worker that is starting, if it has sent its report or has ended."""
        if place.control is None or place.process is None:
            return
        report: dict[str, Any] = {"error": f"worker {place.index} ended before it served"}
        is_alive = place.process.is_alive()
        with suppress(EOFError, OSError):
            if place.control.poll():
                report = json.loads(place.control.recv_bytes())
            elif is_alive:
                return
        self._starting.remove(place)
        if self._stop is not None:
            return
        if "services" in report:
            self._serving.add(place)
            if not self._has_started and len(self._serving) == len(self._places):
                self._has_started = True
                self._on_ready(report["services"])
        elif self._has_started and self._serving:
            _log.error("worker %d cannot start: %s", place.index, report["error"])
        else:
            self._failure = report["error"]
            self._stop = "a worker cannot start"

    def _end_all(self) -> None:
        self._on_stop()
        super()._end_all()
