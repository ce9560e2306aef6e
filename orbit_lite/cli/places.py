"""Decides which node a command calls, and with which credentials.

Every command that calls a node has --endpoint and --cluster-file. Without them, it calls this machine's node: the node
at port 50051, or else the node that founded or joined a cluster last. The credentials of such a cluster are found by
the node's address.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite._base.text import endpoints_in
from orbit_lite.cli.paths import UserPath
from orbit_lite.errors import OrbitError

if TYPE_CHECKING:
    from orbit_lite.security.credentials import ClusterCredentials


DEFAULT_ENDPOINT = "http://localhost:50051"

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: The key of --cluster-file's value in click's context.
_KEY = "orbit_lite.cluster_file"
#: The key of the first place that the command asked.
_FIRST = "orbit_lite.first_place"


@dataclass(frozen=True, slots=True)
class Place:
    """The address of a node that a command calls, with its credentials.

    Attributes:
        file: the cluster file with the credentials for the node, or None if it needs none.
    """

    url: str
    file: Path | None = None

    @property
    def credentials(self) -> ClusterCredentials | None:
        """The credentials with which to call the node, from the cluster file; None if there is no such file.

        Raises ConfigurationError or IoError.
        """
        if self.file is None:
            return None
        from orbit_lite.node.security.clusters import credentials_of

        return credentials_of(self.file)[1]


def endpoint_option(function: _Function) -> _Function:
    """Add -e/--endpoint, the node to ask, and --cluster-file, which `place_of` reads."""
    function = click.option(
        "--cluster-file",
        type=UserPath(),
        envvar="ORBIT_CLUSTER_FILE",
        show_envvar=True,
        metavar="FILE",
        expose_value=False,
        callback=_remember,
        help="Credentials for a cluster that was not founded or joined on this machine.",
    )(function)
    return click.option(
        "-e",
        "--endpoint",
        envvar="ORBIT_ENDPOINT",
        default=DEFAULT_ENDPOINT,
        show_default=True,
        show_envvar=True,
        metavar="URL",
        callback=_one_node,
        help="The node to ask: HOST:PORT, http(s)://HOST:PORT or unix:/PATH.",
    )(function)


def _one_node(_: click.Context, __: click.Parameter, value: str) -> str:
    """Reduce --endpoint to one URL. If it lists several, as ORBIT_ENDPOINT may, choose the first that listens."""
    urls = endpoints_in(value)
    if len(urls) < 2:
        return urls[0] if urls else ""
    from orbit_lite.node.security.bookmarks import listens

    return next((url for url in urls if listens(url if "://" in url else f"//{url}")), urls[0])


def _remember(context: click.Context, _: click.Parameter, value: Path | None) -> None:
    context.meta[_KEY] = value


def has_cluster_file() -> bool:
    """Return whether the current command was given --cluster-file, so that its node needs credentials."""
    return click.get_current_context().meta.get(_KEY) is not None


def names_node() -> bool:
    """Return whether the user has chosen which node the current command calls.

    The user does so by giving --endpoint, or a --cluster-file that lists the addresses of nodes.
    """
    context = click.get_current_context()
    if context.get_parameter_source("endpoint") is not click.core.ParameterSource.DEFAULT:
        return True
    if not has_cluster_file():
        return False
    from orbit_lite.security.cluster_file import header, read_private

    try:
        return bool(header(read_private(context.meta[_KEY])).get("endpoints"))
    except OrbitError:  # the attempt to connect reports it
        return True


def probed(endpoint: str) -> str:
    """Return the endpoint for a quick health probe.

    If the user gave --endpoint, return that. Otherwise return the address of this machine's node without "https://", so
    that the probe uses no TLS. Loading TLS would make the probe much slower.
    """
    if click.get_current_context().get_parameter_source("endpoint") is not click.core.ParameterSource.DEFAULT:
        return endpoint
    from orbit_lite.node.security.bookmarks import local_node

    return local_node(DEFAULT_ENDPOINT).removeprefix("https://")


def place_of(endpoint: str) -> Place:
    """Return the address and credentials of the node that the current command calls.

    Args:
        endpoint: the value of --endpoint. A command that calls several members passes each member's address in turn.

    Raises:
        ParseError, ConfigurationError: the endpoint or the cluster file is invalid.
    """
    context = click.get_current_context(silent=True)
    place = _find_place(endpoint, context)
    if context is None:
        return place
    # A command may go on to other members, which no file on this machine lists yet.
    first = context.meta.setdefault(_FIRST, place)
    return Place(place.url, place.file or first.file)


def _find_place(endpoint: str, context: click.Context | None) -> Place:
    from orbit_lite.node.security.bookmarks import listens
    from orbit_lite.node.security.clusters import credentials_of, find, known

    given = None if context is None else context.meta.get(_KEY)
    is_default = (
        endpoint == DEFAULT_ENDPOINT  # else the command asks further members
        and context is not None
        and context.get_parameter_source("endpoint") is click.core.ParameterSource.DEFAULT
    )
    if given is not None:
        file = credentials_of(given)[0] if is_default else None
        if file is None:
            return Place(endpoint, given)
        endpoints = file.endpoints
        return Place(next(filter(listens, endpoints), endpoints[0] if endpoints else endpoint), given)
    if endpoint.startswith("unix:"):
        return Place(endpoint)
    if not is_default or listens(endpoint):
        return Place(endpoint, find(endpoint))
    for path, cluster in known():
        if cluster.endpoints and listens(cluster.endpoints[0]):
            return Place(cluster.endpoints[0], path)
    return Place(endpoint)
