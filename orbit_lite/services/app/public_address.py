"""The second address of a member of Raft, where callers without a certificate reach the user's services.

It belongs to the member's one server. So both addresses share the drain, the threads, the limits and the metrics.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Final

from orbit_lite.errors import ClusterError, StorageError
from orbit_lite.raft import ProposalDropped
from orbit_lite.rpc import Server, ServerApp
from orbit_lite.rpc.method import is_health, is_of_node
from orbit_lite.rpc.server.routes import Route, routes_of
from orbit_lite.rpc.wire.errors import StatusReply
from orbit_lite.services.app.descriptors import descriptors_of
from orbit_lite.services.app.parts import MemberApp, paths_of
from orbit_lite.services.reflection import NAMES, reflection_services

#: Replaces the text of Raft's errors, which may have the members' addresses and the paths of their files.
_CONCEALED: Final = "the cluster could not complete the call; the member's log has the reason"

_log = logging.getLogger("orbit_lite.run")


async def open_public_address(server: Server, app: ServerApp) -> None:
    """Let the server of `app` listen on the app's public address, if it has one. Raises IoError, ConfigurationError."""
    if not isinstance(app, MemberApp) or app.public_address is None:
        return
    others = server.addresses
    await server.start(app.public_address, ssl=app.public_ssl, _routes=_public_routes(server, app))
    _log.info("the public address is %s", ", ".join(address for address in server.addresses if address not in others))


def _public_routes(server: Server, app: MemberApp) -> dict[str, Route]:
    """Return the routes of the user's methods and the health check, and of a reflection that lists only these."""
    of_user = paths_of(app.services) - app.own_paths
    paths = {path for path in server.methods if (path in of_user and not is_of_node(path)) or is_health(path)}
    routes = {path: replace(server._routes[path], conceal=_conceal) for path in paths}
    if any(path.split("/")[1] in NAMES for path in app.own_paths):
        services = [service for service in app.services if paths_of([service]) <= paths]
        # The other address admits every certificate to reflection. Here only the guard tells callers apart.
        routes |= routes_of(reflection_services(services, descriptors=descriptors_of(services)), app.guard, None)
    return routes


def _conceal(error: BaseException, reply: StatusReply) -> StatusReply:
    """Take the text out of the reply for an error of Raft. Its class, and whether the call has run, stay."""
    if isinstance(error, ClusterError | ProposalDropped | StorageError):
        return reply._replace(message=error.prefix + _CONCEALED)
    return reply
