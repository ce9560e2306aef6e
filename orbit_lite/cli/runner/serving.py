"""The life of one process that serves: make the services, listen, drain, and clean up."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_lite import rpc
from orbit_lite._base.background import Tasks, create_task
from orbit_lite._base.runtime.exits import exit_by
from orbit_lite._base.runtime.pauses import compile_early
from orbit_lite._base.runtime.user_code import is_missing
from orbit_lite._base.system.listening import create_server
from orbit_lite.cli.runner.loading import import_names, make_app
from orbit_lite.cli.runner.logs import NodeLogging
from orbit_lite.cli.runner.settings import HttpSockets, Settings
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Server, ServerApp
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.services.app.parts import MemberApp, names_of, probe_server, samples_of, with_reflection
from orbit_lite.services.app.stalls import LoopWatch
from orbit_lite.services.health import GrpcHealthService, HealthState, ServingStatus
from orbit_lite.services.reflection import NAMES
from orbit_lite.telemetry.metrics import Sample

if TYPE_CHECKING:
    from orbit_lite.rpc.server.http1.port import HttpPort
    from orbit_lite.security import ClusterCredentials

_HEALTH = "grpc.health.v1.Health"
#: Seconds that an HTTP connection may be idle if `max_connection_idle` is off.
_DAY = 86_400
#: Seconds after the drain timeout in which cancelled HTTP calls can end, and send their status.
_LAST_STATUSES = 5.0
#: Seconds after the drain timeout at which a process is ended by force.
CLEANUP = 10.0
_TASK_FAILED = "a background task of the services failed"

_log = logging.getLogger("orbit_lite.run")


class Serving:
    """Serves the user's services in this process. Creating it imports their modules, or raises ConfigurationError.

    Args:
        sock: the listener for gRPC. With None, the server takes the settings' Unix socket over once it is ready.
        servers: an empty list, which gets the servers as they open.

    Attributes:
        drain_timeout: the seconds that running calls get at the end.
    """

    def __init__(
        self, settings: Settings, sock: socket.socket | None, http: HttpSockets | None, servers: list[Server]
    ) -> None:
        self.drain_timeout = settings.drain_timeout
        self._settings = settings
        self._sock = sock
        self._http = http
        is_relative = sock is None and not os.path.isabs(settings.path or "")
        self._first_folder = os.getcwd() if is_relative else None  # only then, since the folder may have been deleted
        self._logging = NodeLogging(settings.log_level, settings.log_format)
        with self._loading():
            self._named = import_names(settings.names)
        self._must_stop = asyncio.Event()
        self._has_failed = False
        self._tasks = Tasks()
        self._cleanup = AsyncExitStack()  # of the servers, not of the services
        self._health = HealthState()
        self._servers = servers
        self._http_port: HttpPort | None = None

    async def run(self, stopping: Callable[[], Awaitable[object]], on_ready: Callable[[list[str]], None]) -> None:
        """Serve until `stopping` returns. Raises OrbitError if the start fails, or a background task of the services.

        The user's generators run in this task, which a task group around their `yield` cancels when one of its tasks
        fails. So the servers run in another task, where they can still drain.

        Args:
            on_ready: called with the names of the user's services, once calls succeed.
        """
        resources = AsyncExitStack()

        async def await_stop() -> None:
            await stopping()
            self._must_stop.set()

        self._tasks.spawn(await_stop(), "stop")
        try:
            credentials = self._watch_credentials()
            app = await self._make_app(resources)
            if app is not None:
                await self._outlast(create_task(self._serve(app, credentials, on_ready), name="serve"))
        finally:
            await self._close(resources)
        if self._has_failed:
            raise ConfigurationError(f"{_TASK_FAILED}: see the log")

    def limit_exit(self, status: int) -> None:
        """End the process by force, with this status, if it outlasts the time for the drain and the clean-up."""
        deadline = time.monotonic() + self.drain_timeout + CLEANUP
        exit_by(deadline, status, _log, "exiting without waiting for the calls, tasks or threads that are left")

    @contextmanager
    def _loading(self) -> Iterator[None]:
        """Log the traceback if the user's code fails in the block."""
        try:
            yield
        except ConfigurationError as error:
            self._logging.settle()  # the program may have disabled our loggers
            cause = error.__cause__
            modules = [name.partition(":")[0] for name in self._settings.names]
            if cause is not None and not any(is_missing(module, cause) for module in modules):
                _log.critical("the services cannot start", exc_info=cause)
            raise

    async def _make_app(self, resources: AsyncExitStack) -> ServerApp | None:
        """Make the services. Return None if a signal or a failed background task interrupts that."""
        start = asyncio.timeout(None)

        async def interrupt() -> None:
            await self._must_stop.wait()
            start.reschedule(0)

        try:
            async with start:
                interrupter = self._tasks.spawn(interrupt(), "stop during the start")
                try:
                    with self._loading():
                        return await make_app(self._named, resources)
                finally:
                    interrupter.cancel()
        except TimeoutError:
            if not start.expired():
                raise
        except asyncio.CancelledError:
            self._fail()
        return None

    async def _outlast(self, serving: asyncio.Task[None]) -> None:
        """Wait for the servers' task, however often this task is cancelled."""
        while not serving.done():
            try:
                await asyncio.wait([serving])
            except asyncio.CancelledError:
                if not serving.cancelling():  # else the loop ends, and cancels all tasks
                    self._fail()
        serving.result()

    def _fail(self) -> None:
        if self._has_failed:
            return
        self._has_failed = True
        _log.error("%s: its traceback follows after the drain", _TASK_FAILED)
        self._must_stop.set()
        self.limit_exit(1)
        # A clean-up may wait for the failed task forever, and only the end of the task group reveals the error.
        if (task := asyncio.current_task()) is not None:
            task.get_loop().call_later(self.drain_timeout + CLEANUP - 1, task.cancel)

    async def _close(self, resources: AsyncExitStack) -> None:
        """Run the clean-up of the user's generators. A task group raises the errors of its tasks here."""
        with suppress(asyncio.CancelledError):  # AnyIO repeats its cancellation until the task group has ended
            await self._tasks.cancel()
        try:
            await resources.aclose()
        except Exception:  # noqa: BLE001  # the server has stopped, so nobody could handle it
            _log.exception(_TASK_FAILED if self._has_failed else "the clean-up of the services failed")

    async def _serve(
        self, app: ServerApp, credentials: ClusterCredentials | None, on_ready: Callable[[list[str]], None]
    ) -> None:
        async with self._cleanup:
            on_ready(await self._start(app, credentials))
            compile_early()
            await self._must_stop.wait()
            await self._drain()

    async def _start(self, app: ServerApp, credentials: ClusterCredentials | None) -> list[str]:
        self._logging.settle()
        if isinstance(app, MemberApp):
            _check_tls_options(self._settings, app.credentials)
            credentials = app.credentials  # they may know identities and revocations, which the files do not tell
        names = names_of(app.services)
        health = self._health_service(app, names)
        if _HEALTH not in names:
            app = replace(app, services=[*app.services, health])
        if self._settings.reflection and set(NAMES).isdisjoint(names):
            app = with_reflection(app)
        make = Server if self._http is None else partial(rpc.AsgiServer, origins=self._settings.origins)
        server = await self._open(make(app))
        probes = None
        if credentials is not None:
            probes = await self._open(probe_server(app.services))
        watch = LoopWatch()
        if self._http is not None:
            samples = partial(samples_of, app, server, watch, self._http_connections)
            await self._start_http(server, self._http, samples, app.credentials if isinstance(app, MemberApp) else None)
        await server.start(**self._address(), ssl=credentials, plain=probes)
        if isinstance(app, MemberApp):
            from orbit_lite.services.app.public_address import open_public_address  # only a member needs Raft

            await open_public_address(server, app)
        self._cleanup.enter_context(watch.watching())
        return names

    def _address(self) -> dict[str, Any]:
        """Return the arguments that tell `Server.start` where to listen."""
        path = self._settings.path
        if self._sock is not None or path is None:
            return {"sock": self._sock}
        folder = self._first_folder
        if folder is not None and folder != os.getcwd():  # only then, since the whole path may be too long for a socket
            path = os.path.join(folder, path)
        return {"path": path, "mode": self._settings.socket_mode}

    async def _open(self, server: Server) -> Server:
        self._servers.append(server)
        return await self._cleanup.enter_async_context(server)

    def _health_service(self, app: ServerApp, names: list[str]) -> Servable:
        """Return the user's health service, or else a new one. Services that have no status yet become SERVING."""
        own = [service for service in app.services if _HEALTH in names_of([service])]
        service = own[0] if own else GrpcHealthService()
        if isinstance(service, GrpcHealthService):
            self._health = service.state
        for name in names:
            if self._health.get(name) is None:
                self._health.set(name, ServingStatus.SERVING)
        return service

    def _watch_credentials(self) -> ClusterCredentials | None:
        """Return new credentials that follow their files, or None without TLS."""
        settings = self._settings
        if settings.certificate is None:
            return None
        from orbit_lite.cli.runner.tls import load_credentials  # a restricted host may lack ssl

        credentials = load_credentials(settings.certificate, settings.key, settings.roots)
        self._tasks.spawn(credentials.watch(), "certificates")
        return credentials

    def _http_connections(self) -> int:
        return 0 if self._http_port is None else self._http_port.connections

    async def _start_http(
        self,
        server: Any,
        sockets: HttpSockets,
        samples: Callable[[], Iterable[Sample]],
        of_member: ClusterCredentials | None,
    ) -> None:
        """Open the HTTP port. It refuses the clients that `of_member`, the credentials of a `RaftApp`, refuse."""
        from orbit_lite.cli.runner.http_application import http_application
        from orbit_lite.cli.runner.metrics import Metrics, SampleSender
        from orbit_lite.rpc.server.http1.port import HttpPort

        metrics = Metrics(samples, sockets.metrics_ports)
        if sockets.metrics is not None:
            sender = await create_server(partial(SampleSender, samples), sock=sockets.metrics, backlog=100)
            self._cleanup.callback(sender.close)

        self._http_port = HttpPort(
            http_application(server if self._settings.http_serves_calls else None, metrics, of_member),
            "--http-port",
            max_connections=server._connections.upkeep.max_connections,
            max_idle=server.config.max_connection_idle or _DAY,
            grace=self.drain_timeout + _LAST_STATUSES,
            config=server.config,
        )
        credentials = self._watch_credentials()
        if credentials is not None:
            from orbit_lite.cli.runner.tls import http1_context

            self._http_port.ssl = http1_context(credentials)
        await self._http_port.start(sockets.listener)

    async def _drain(self) -> None:
        server = self._servers[0]
        _log.info("stopping: %d running calls get %g s to finish", server.in_flight, self.drain_timeout)
        self._health.drain()
        self._health.close()  # ends the watches, for which the drain would wait
        draining = asyncio.gather(*(server.drain(self.drain_timeout) for server in self._servers))
        if self._http_port is not None:
            await self._http_port.close()
        cancelled = sum(result.cancelled for result in await draining)
        if cancelled:
            _log.warning("%d calls were cancelled: they outlasted --drain-timeout", cancelled)


def _check_tls_options(settings: Settings, credentials: ClusterCredentials | None) -> None:
    """Raise ConfigurationError unless the command's options name the files of a `RaftApp`'s credentials."""
    if credentials is None:
        if settings.certificate is not None:
            raise ConfigurationError("the RaftApp calls the other members without TLS: give it `credentials`, too")
        return
    files = credentials.files
    given = settings.certificate, settings.key or settings.certificate, settings.roots
    wanted = files.certificate, files.key, files.roots
    if [path and path.resolve() for path in given] != [path and path.resolve() for path in wanted]:
        options = f"--certificate {files.certificate} --key {files.key} --roots {files.roots}"
        raise ConfigurationError(f"the RaftApp has credentials, so name the same files: {options}")
