"""The verb `health`: a health check for people, scripts and orchestrators."""

from __future__ import annotations

import sys
from contextlib import aclosing
from typing import TYPE_CHECKING

import click

from orbit_lite.cli._node.quick import is_serving
from orbit_lite.cli.options import connected, endpoint_option, json_option, run, timeout_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.places import has_cluster_file, probed
from orbit_lite.cli.problems import Problem
from orbit_lite.errors import OrbitError, quote

if TYPE_CHECKING:
    from orbit_lite.rpc import Channel
    from orbit_lite.services import HealthClient, ServingStatus

__all__ = ["health"]

# Exit statuses of grpc_health_probe, which orchestrators expect; 1 means bad arguments.
_SERVING = 0
_CONNECT_FAILED = 2
_CALL_FAILED = 3
_NOT_SERVING = 4

_POLL_INTERVAL = 1.0  # seconds between checks of a server without the Watch method


@click.command(short_help="Check whether a node is serving.")
@click.argument("service", default="")
@click.option("--watch", is_flag=True, help="Keep running and print every change.")
@endpoint_option
@timeout_option
@json_option
def health(*, service: str, watch: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    """Check whether a node, or one SERVICE of it, is serving. If not, say why.

    The services `readiness` and `liveness` are for orchestrators: a node that is not live needs a restart.

    \b
    Exit status, the same as that of grpc_health_probe:
      0  serving          1  bad arguments      2  no connection
      3  the call failed  4  not serving
    """
    if not watch and not has_cluster_file() and is_serving(probed(endpoint), service):
        _print(service, "SERVING", (), as_json=as_json)
        return _SERVING
    return run(_health(service, watch=watch, endpoint=endpoint, timeout=timeout, as_json=as_json))


async def _health(service: str, *, watch: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    from orbit_lite.rpc import Endpoint
    from orbit_lite.services import HealthClient

    Endpoint.parse(endpoint)  # a malformed one is a bad argument, not a failed connection
    exit_status = _CONNECT_FAILED
    try:
        async with connected(endpoint, timeout) as channel:
            exit_status = _CALL_FAILED
            client = HealthClient(channel)
            if watch:
                return await _watch(client, service, channel, timeout, as_json=as_json)
            status = await client.check(service, timeout=timeout)
            exit_status = _exit_status(status)
            problems = await _problems(channel, timeout) if exit_status == _NOT_SERVING else ()
            _print(service, status.name, problems, as_json=as_json)
            return exit_status
    except OrbitError as error:
        Problem.of(error).show(as_json=as_json)
        return exit_status


async def _watch(client: HealthClient, service: str, channel: Channel, timeout: float, *, as_json: bool) -> int:
    async with aclosing(client.watch(service, poll_interval=_POLL_INTERVAL)) as statuses:
        async for status in statuses:
            problems = await _problems(channel, timeout) if _exit_status(status) == _NOT_SERVING else ()
            _print(service, status.name, problems, as_json=as_json)
    return _CALL_FAILED  # a watch never ends by itself


async def _problems(channel: Channel, timeout: float) -> tuple[str, ...]:
    """Ask the node why it is not ready, since the health protocol cannot say. Return nothing for other servers."""
    from orbit_lite._admin.status.service import AdminClient

    try:
        return (await AdminClient(channel).status(timeout=timeout)).problems
    except OrbitError:
        return ()


def _print(service: str, status: str, problems: tuple[str, ...], *, as_json: bool) -> None:
    if as_json:
        document = {"service": service, "status": status}
        print_json(document | ({"problems": list(problems)} if problems else {}), indent=None)
        return
    print(status)
    for problem in problems:
        print(f"reason: {quote(problem, 500)}", file=sys.stderr)


def _exit_status(status: ServingStatus) -> int:
    if status.name == "SERVING":
        return _SERVING
    return _CALL_FAILED if status.name == "SERVICE_UNKNOWN" else _NOT_SERVING
