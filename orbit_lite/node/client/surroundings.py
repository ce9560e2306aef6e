"""Finds the cluster of a client that was given no address, and advises the program if that search was in vain."""

from __future__ import annotations

import copy
import os
from collections.abc import Container, Sequence
from pathlib import Path
from typing import NamedTuple

from orbit_lite._base.text import endpoints_in, trim
from orbit_lite.errors import ConnectError, OrbitError
from orbit_lite.node.security.bookmarks import bookmarks, listens, local_node
from orbit_lite.rpc import Unauthenticated

DEFAULT = "http://localhost:50051"

_NEW_CLIENT = "make a new client, or restart this program"


class Advice(NamedTuple):
    """The sentences that a client adds to its errors. Empty: none.

    Attributes:
        unreachable: for a node to which it cannot connect.
        unauthenticated: for a node that asks for credentials.
    """

    unreachable: str = ""
    unauthenticated: str = ""

    def added_to(self, error: OrbitError) -> OrbitError:
        """Return the error with the advice for its kind."""
        if isinstance(error, ConnectError) and self.unreachable:
            advice = self.unreachable
        elif isinstance(error, Unauthenticated) and self.unauthenticated:
            advice = self.unauthenticated
        else:
            return error
        advised = copy.copy(error)  # other calls may have the same error
        advised.message = f"{error.message}. {advice}"
        advised.args = (advised.message,)
        advised.__cause__ = error.__cause__
        return advised


#: For a client that has its credentials as arguments, and no address.
WITHOUT_SEARCH = Advice(
    "That is the default address. A client with `token` or `ssl` does not read ORBIT_ENDPOINT: pass `server_urls`"
)
_AT_DEFAULT = (
    f"That is the default address: start a node there, or set ORBIT_ENDPOINT. A client looks for its cluster only "
    f"once, so if the cluster is newer, {_NEW_CLIENT}"
)
_WITHOUT_FILE = f"This client found no cluster file when it was made: if the cluster is newer, {_NEW_CLIENT}"


class Surroundings(NamedTuple):
    """Where the environment, or this machine, has a cluster.

    Attributes:
        urls: the nodes. None: those in the cluster file.
    """

    cluster_file: Path | None
    urls: Sequence[str] | None
    advice: Advice = Advice()


def find_cluster(reached: Container[str]) -> Surroundings:
    """Return the default cluster file and node URLs, from the environment or this machine, as the CLI finds them.

    Args:
        reached: the URLs of the nodes for whose restart the client waits.
    """
    from orbit_lite.node.security.clusters import nearby  # noqa: PLC0415

    named = endpoints_in(trim(os.environ.get("ORBIT_ENDPOINT", "")))
    if file := trim(os.environ.get("ORBIT_CLUSTER_FILE", "")):
        return Surroundings(Path(file), named or None)
    url = named[0] if named else _node_of_this_machine(reached)
    cluster_file, urls = nearby(url)
    advice = Advice(
        unreachable=_AT_DEFAULT if not named and url == DEFAULT else "",
        unauthenticated=_WITHOUT_FILE if cluster_file is None else "",
    )
    return Surroundings(cluster_file, named if len(named) > 1 else urls, advice)


def _node_of_this_machine(reached: Container[str]) -> str:
    """Return the URL of a running node, else of a node that was reached and may be restarting, else the default."""
    url = local_node(DEFAULT)
    restarting = [known for _, known in bookmarks() if known in reached]
    return restarting[0] if restarting and not listens(url) else url
