"""The command `run`: serve the user's own gRPC services, without a node."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from orbit_lite._base.runtime.pauses import limit_pauses, loading_for_good
from orbit_lite._base.system.processes import allow_more_files, allow_restarts, usable_cores
from orbit_lite._base.text import ip_of, is_loopback
from orbit_lite.cli import _WHOLE_PROGRAM
from orbit_lite.cli.options import Duration, WholeNumber, json_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.paths import UserPath
from orbit_lite.cli.problems import Problem
from orbit_lite.cli.runner.settings import Settings
from orbit_lite.errors import ParseError

if TYPE_CHECKING:
    from orbit_lite.cli.runner.processes import Ports


_PORT = WholeNumber(0, 65535)
_FILE = UserPath(exists=True)
_LOOPBACK = "127.0.0.1"


def _workers(context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    return usable_cores() if text == "auto" else WholeNumber(1, 1024)(text, option, context)


def _http_port(context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    return None if text == "off" else _PORT(text, option, context)


def _socket_mode(context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch("0?[0-7]{3}", text):
        raise click.BadParameter("write three octal digits, such as 660")
    return int(text, 8)


@click.command(short_help="Serve your own gRPC services.")
@click.argument("names", metavar="MODULE:NAME...", nargs=-1, required=True)
@click.option(
    "--app-dir",
    type=UserPath(exists=True, file_okay=False),
    metavar="FOLDER",
    help="Look for MODULE in this folder, such as src. Default: the current folder.",
)
@click.option(
    "-b",
    "--bind",
    default=_LOOPBACK,
    envvar="ORBIT_BIND",
    show_default=True,
    metavar="ADDRESS",
    help="Address to listen on, or unix:PATH for a Unix socket.",
)
@click.option(
    "--socket-mode",
    callback=_socket_mode,
    metavar="OCTAL",
    help="Permissions of the Unix socket, such as 660. Default: by the umask.",
)
@click.option(
    "-p",
    "--grpc-port",
    "port",
    type=_PORT,
    default=50051,
    envvar=["ORBIT_GRPC_PORT", "PORT"],
    show_default=True,
    help="Port to listen on; 0 chooses a free one.",
)
@click.option(
    "-H",
    "--http-port",
    callback=_http_port,
    metavar="PORT",
    help="Also serve gRPC-Web, Connect and /metrics on this port. Default: off.",
)
@click.option(
    "--origin",
    "origins",
    multiple=True,
    metavar="URL",
    help="Let pages of this origin call --http-port; repeat for more.",
)
@click.option(
    "--workers",
    callback=_workers,
    metavar="N|auto",
    help="Serve in N supervised processes; auto: one per core. Default: serve in this process.",
)
@click.option("--certificate", type=_FILE, metavar="FILE", help="Use TLS, with this certificate and its chain (PEM).")
@click.option("--key", type=_FILE, metavar="FILE", help="The certificate's key. Default: in the certificate's file.")
@click.option("--roots", type=_FILE, metavar="FILE", help="Serve only clients with a certificate from these CAs.")
@click.option(
    "--insecure",
    is_flag=True,
    help="Allow another address than loopback without TLS, or calls on --http-port beside a Unix socket.",
)
@click.option("--no-reflection", is_flag=True, help="Do not describe the services to callers.")
@click.option(
    "--drain-timeout",
    type=Duration(),
    default="30s",
    envvar="ORBIT_DRAIN_TIMEOUT",
    show_default=True,
    help="Time for running calls after SIGTERM.",
)
@click.option("--reload", is_flag=True, help="For development: restart when a file of the program changes.")
@click.option(
    "-l", "--log-level", envvar="ORBIT_LOG_LEVEL", metavar="LEVEL", help="debug, info, warning, error or critical."
)
@click.option(
    "--log-format",
    type=click.Choice(["auto", "text", "json"]),
    default="auto",
    envvar="ORBIT_LOG_FORMAT",
    help="auto: text on a terminal, else JSON.",
)
@click.option("-d", "--dev-mode", is_flag=True, help="For development: log level debug.")
@json_option
def run(
    *,
    app_dir: Path | None,
    bind: str,
    workers: int | None,
    insecure: bool,
    no_reflection: bool,
    reload: bool,
    log_level: str | None,
    dev_mode: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Serve your own gRPC services, with health and reflection, until the command is stopped.

    NAME is a service, a list of services, a ServerApp, or a class or function that makes them. An async generator can
    yield them, and clean up afterwards.

    When calls succeed, it prints a line on stdout; with --json, an object with url, port, http_url, pid and services.

    SIGTERM or Ctrl-C lets running calls finish. A second signal stops the command at once, except for a SIGTERM
    within a second of the first SIGTERM.
    """
    log_level = log_level or ("debug" if dev_mode else "info")
    path = _socket_path(bind)
    settings = Settings(
        bind=bind if path is None else _LOOPBACK,
        path=path,
        http_serves_calls=path is None or insecure,  # a socket's permissions do not protect a port
        reflection=not no_reflection,
        log_level=log_level,
        **options,
    )
    _check(settings, insecure=insecure)
    if reload and workers is not None:
        raise click.UsageError("--reload serves in one process: leave out --workers")
    limit_pauses()
    allow_more_files()
    if reload:
        allow_restarts()
    with nullcontext() if _has_launcher() else loading_for_good():
        from orbit_lite.cli.runner.processes import exiting_on_sigterm

        serve = _way_to_serve(settings, workers, reload=reload, as_json=as_json)
    sys.path.insert(0, str(Path.cwd() if app_dir is None else app_dir.resolve()))
    with exiting_on_sigterm():
        serve()


def _has_launcher() -> bool:
    """Return whether a program of the user's has called the command in its own process."""
    return click.get_current_context().obj is not _WHOLE_PROGRAM


def _way_to_serve(settings: Settings, workers: int | None, *, reload: bool, as_json: bool) -> Callable[[], None]:
    """Return the function that serves. Import only what it needs, and do so before the user's folder hides a module."""
    from orbit_lite.cli.runner.processes import serve_here

    on_ready = partial(_tell_ready, settings, as_json=as_json)
    if settings.http_port is not None:
        import orbit_lite.cli.runner.http_application
        import orbit_lite.rpc.server.http1.port  # noqa: F401

        with suppress(ImportError):  # the port says what is missing when it starts
            import uvicorn  # noqa: F401
    if workers is not None:
        from orbit_lite.cli.runner.workers import serve_in_workers

        return partial(serve_in_workers, settings, on_ready, workers, has_launcher=_has_launcher())
    if reload:
        from orbit_lite._base.runtime.reload import Reloader

        reloader = Reloader(partial(print, file=sys.stderr))
        serve = partial(serve_here, settings, on_ready, reloader)
        return partial(reloader.run, serve, lambda error: Problem.of(error).show(as_json=as_json))
    return partial(serve_here, settings, on_ready)


def _socket_path(bind: str) -> str | None:
    """Return the path of the Unix socket that --bind names, or None for a host. Raises UsageError."""
    if bind.startswith("unix-abstract:"):
        raise click.UsageError(f"--bind {bind}: abstract sockets are not supported: write unix:PATH")
    if not bind.startswith("unix:"):
        return None
    if click.get_current_context().get_parameter_source("port") is ParameterSource.COMMANDLINE:
        raise click.UsageError("a Unix socket has no port: leave out --grpc-port")
    from orbit_lite.rpc.endpoint import Endpoint

    try:
        return Endpoint.parse(bind).path
    except ParseError as error:
        raise click.UsageError(f"--bind: {error.message}") from None


def _check(settings: Settings, *, insecure: bool) -> None:
    """Raise UsageError if the arguments and options do not fit together."""
    for name in settings.names:
        module, _, attribute = name.partition(":")
        if not module or not attribute.isidentifier():
            raise click.UsageError(f"{name!r} is not MODULE:NAME: write shop:Shop for the class Shop in shop.py")
    if settings.origins and settings.http_port is None:
        raise click.UsageError("--origin needs --http-port")
    if settings.origins and not settings.http_serves_calls:
        raise click.UsageError("beside a Unix socket, --origin needs --insecure: every local user can then call")
    if settings.socket_mode is not None and settings.path is None:
        raise click.UsageError("--socket-mode needs --bind unix:PATH")
    if ":" in settings.bind and ip_of(settings.bind) is None:
        raise click.UsageError(f"--bind {settings.bind}: write only the address, and give the port by --grpc-port")
    if settings.certificate is not None:
        if insecure and settings.path is None:
            raise click.UsageError("--insecure and --certificate contradict each other")
    elif settings.key or settings.roots:
        raise click.UsageError("--key and --roots need --certificate")
    elif not insecure and not is_loopback(settings.bind):
        raise click.UsageError(
            f"other machines can reach {settings.bind}: pass --certificate and --key, or --insecure to do without TLS"
        )


def _tell_ready(settings: Settings, ports: Ports, services: list[str], *, as_json: bool) -> None:
    scheme = "http" if settings.certificate is None else "https"
    host = f"[{settings.bind}]" if ":" in settings.bind else settings.bind
    url = f"{scheme}://{host}:{ports.grpc}" if settings.path is None else f"unix:{settings.path}"
    http_url = None if ports.http is None else f"{scheme}://{host}:{ports.http}"
    if as_json:
        ready = {
            "event": "ready",
            "url": url,
            "port": ports.grpc,
            "http_url": http_url,
            "pid": os.getpid(),
            "services": services,
        }
        print_json(ready, indent=None)
        return
    print(f"serving {', '.join(services)} at {url}")
    if http_url:
        served = "gRPC-Web, Connect and /metrics" if settings.http_serves_calls else "/metrics"
        print(f"{served} at {http_url}")
