"""The command `health`: a health check for people, scripts and orchestrators."""

from __future__ import annotations

import os
import re
import sys
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from orbit_lite.cli.node.quick import is_serving
from orbit_lite.cli.options import connected, json_option, run, timeout_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.places import DEFAULT_ENDPOINT, endpoint_option, has_cluster_file, names_node, probed
from orbit_lite.cli.problems import Problem
from orbit_lite.errors import OrbitError, quote

if TYPE_CHECKING:
    from orbit_lite.rpc import Channel
    from orbit_lite.services import ServingStatus


# Exit statuses of grpc_health_probe, which orchestrators expect; 1 means bad arguments.
_SERVING = 0
_CONNECT_FAILED = 2
_CALL_FAILED = 3
_NOT_SERVING = 4

_POLL_INTERVAL = 1.0  # seconds between checks of a server without the Watch method
#: What may set a node's address, besides the variables for its port. The files are those of `loading.SEARCH_PATH`.
_SETTINGS = ("ORBIT_CONFIG", "ORBIT_BIND")
_FILES = ("config/orbit-lite.toml", "/etc/orbit/orbit-lite.toml")
#: HOST:PORT, a URL or a Unix socket. No name of a protobuf service has a colon.
_ADDRESS = re.compile(r".+:[0-9]+|https?://.+|unix:.+")


@click.command(short_help="Check whether a server or node is serving.")
@click.argument("service", metavar="[SERVICE | HOST:PORT]", default="")
@click.option("--watch", is_flag=True, help="Keep running and print every change.")
@endpoint_option
@timeout_option
@json_option
def health(*, service: str, watch: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    """Check whether a gRPC server or a node, or one SERVICE of it, is serving. If not, say why.

    HOST:PORT is short for --endpoint HOST:PORT. Beside --endpoint, the argument is always a SERVICE.
    The services `readiness` and `liveness` are for orchestrators: a node that is not live needs a restart.
    Without --endpoint, it finds the port as `serve` does: by ORBIT_GRPC_PORT, the configuration file, or PORT.
    If ORBIT_BIND names a Unix socket, it asks there.

    \b
    Exit status, the same as that of grpc_health_probe:
      0  serving          1  bad arguments      2  no connection
      3  the call failed  4  not serving
    """
    context = click.get_current_context()
    if _ADDRESS.fullmatch(service) and context.get_parameter_source("endpoint") is not ParameterSource.COMMANDLINE:
        endpoint = service
        service = ""
        context.set_parameter_source("endpoint", ParameterSource.COMMANDLINE)  # so that no other node is looked for
    served = _served_endpoint()
    endpoint = served or endpoint
    if not watch and not has_cluster_file() and is_serving(served or probed(endpoint), service):
        _print(service, "SERVING", (), as_json=as_json)
        return _SERVING
    return run(_health(service, watch=watch, endpoint=endpoint, timeout=timeout, as_json=as_json))


def _served_endpoint() -> str | None:
    """Return the address at which the command `serve` would listen, given this machine's settings.

    Return None if that is the default address, or if the user has chosen a node by --endpoint or --cluster-file.
    """
    if names_node():
        return None
    if os.environ.get("ORBIT_BIND", "").startswith("unix:"):  # for the command `run`
        return os.environ["ORBIT_BIND"]
    if not any(map(os.environ.get, _SETTINGS)) and not any(map(os.path.isfile, _FILES)):
        port = os.environ.get("ORBIT_GRPC_PORT") or os.environ.get("PORT")
        if not port:
            return None
        if port.isascii() and port.isdigit() and int(port):  # to load all settings takes longer than the check
            return f"localhost:{port}"
    from orbit_lite.node.settings.loading import load_config

    config = load_config(environ=os.environ).config
    host = "localhost" if config.bind in ("127.0.0.1", "0.0.0.0", "::") else config.bind  # noqa: S104  # it binds nothing
    address = f"[{host}]:{config.port}" if ":" in host else f"{host}:{config.port}"
    return address if config.port and f"http://{address}" != DEFAULT_ENDPOINT else None


async def _health(service: str, *, watch: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    from orbit_lite.rpc import Endpoint
    from orbit_lite.services import HealthClient

    Endpoint.parse(endpoint)  # a malformed one is a bad argument, not a failed connection
    exit_status = _CONNECT_FAILED
    try:
        async with connected(endpoint, timeout) as channel:
            exit_status = _CALL_FAILED
            client = HealthClient(channel)
            if not watch:
                return await _report(service, await client.check(service, timeout=timeout), channel, as_json=as_json)
            async with aclosing(client.watch(service, poll_interval=_POLL_INTERVAL)) as statuses:
                async for status in statuses:  # a watch never ends by itself
                    await _report(service, status, channel, as_json=as_json)
    except OrbitError as error:
        Problem.of_any_server(error).show(as_json=as_json)
    return exit_status


async def _report(service: str, status: ServingStatus, channel: Channel, *, as_json: bool) -> int:
    """Print a health status, and return the exit status.

    If the node is not serving, also ask it for the reasons, which the health protocol does not carry.
    """
    exit_status = {"SERVING": _SERVING, "SERVICE_UNKNOWN": _CALL_FAILED}.get(status.name, _NOT_SERVING)
    problems: tuple[str, ...] = ()
    if exit_status == _NOT_SERVING:
        from orbit_lite.node.admin.status.client import AdminClient

        with suppress(OrbitError):  # the server may be no node
            problems = (await AdminClient(channel).status()).problems
    _print(service, status.name, problems, as_json=as_json)
    return exit_status


def _print(service: str, status: str, problems: tuple[str, ...], *, as_json: bool) -> None:
    if as_json:
        document = {"service": service, "status": status}
        print_json(document | ({"problems": list(problems)} if problems else {}), indent=None)
        return
    print(status)
    for problem in problems:
        print(f"reason: {quote(problem, 500)}", file=sys.stderr)
