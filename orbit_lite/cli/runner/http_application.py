"""What `--http-port` answers: `/metrics`, and the calls of gRPC-Web and Connect."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from orbit_lite.cli.runner.metrics import Metrics
from orbit_lite.errors import AuthenticationError
from orbit_lite.rpc.server.http1 import CERTIFICATE
from orbit_lite.rpc.server.web.responses import answer

if TYPE_CHECKING:
    from orbit_lite.security import ClusterCredentials

Application = Callable[[Any, Any, Any], Awaitable[None]]

#: The refusal of a call on an HTTP port that serves none, as an error of Connect.
_ONLY_METRICS = (
    b'{"code":"permission_denied","message":"beside a Unix socket, this port serves only /metrics. '
    b'With --insecure, it serves the services to every user of the machine"}'
)


def http_application(server: Application | None, metrics: Metrics, of_member: ClusterCredentials | None) -> Application:
    """Return the ASGI application of the port.

    Args:
        server: serves the calls. With None, the port serves only the metrics.
        of_member: the credentials of a `RaftApp`. The port refuses the clients that they refuse.
    """

    async def application(scope: Any, receive: Any, send: Any) -> None:
        if of_member is not None and (reason := _why_refused(of_member, scope)):
            start = {"type": "http.response.start", "status": 401, "headers": [(b"content-type", b"text/plain")]}
            await answer(receive, send, start, reason.encode())
        elif scope["raw_path"] == b"/metrics" and scope["method"] == "GET":  # one spelling, for a proxy to refuse
            await metrics.answer(scope, send)
        elif server is not None:
            await server(scope, receive, send)
        else:
            headers = [(b"content-type", b"application/json")]
            start = {"type": "http.response.start", "status": 403, "headers": headers}
            await answer(receive, send, start, _ONLY_METRICS)

    return application


def _why_refused(credentials: ClusterCredentials, scope: Any) -> str:
    """Return why the credentials refuse the client of an HTTP request, or "". A handshake checks only the signature."""
    try:
        credentials.recognise(scope["state"][CERTIFICATE], is_server=False)
    except AuthenticationError as error:
        return error.message
    return ""
