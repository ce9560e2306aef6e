"""The line that a client or a server logs for each call, at DEBUG. It shows no value of metadata, and no message."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from orbit_lite.errors import quote

client_log = logging.getLogger("orbit_lite.calls.client")
server_log = logging.getLogger("orbit_lite.calls.server")


def log_call(
    log: logging.Logger, method: str, *, peer: object, status: str, seconds: float, names: Iterable[str], note: str = ""
) -> None:
    """Log the end of a call. Ask `log.isEnabledFor(logging.DEBUG)` first, so that a call pays nothing else.

    Args:
        method: the method's path.
        status: the name of the call's status.
        names: the names of the request's metadata.
        note: a remark of ours. Pass no text of a handler or a guard, which may repeat a secret.
    """
    method, peer, duration_ms = quote(method), quote(str(peer)), round(seconds * 1000, 1)
    # No colon follows a name, since `redact` would take what follows "GetToken:" for a secret.
    log.debug(
        "%s ended with %s after %.1f ms%s; peer %s; metadata [%s]",
        method,
        status,
        duration_ms,
        f" ({note})" if note else "",
        peer,
        ", ".join(quote(name) for name in dict.fromkeys(names)),
        extra={"method": method, "peer": peer, "status": status, "duration_ms": duration_ms},
    )
