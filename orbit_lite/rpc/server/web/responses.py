"""Send HTTP responses by ASGI, with the headers of CORS (https://fetch.spec.whatwg.org/#http-cors-protocol)."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.wire.metadata import Headers

Receive = Callable[[], Awaitable[Mapping[str, Any]]]
Send = Callable[[Any], Awaitable[None]]

#: Seconds for which the rest of an answered request is read and dropped. If the socket closed while nginx still
#: writes to it, nginx would replace the answer by a 502.
LINGER = 2.0
_ORIGIN = re.compile(r"[a-z][a-z0-9+.-]*://([a-z0-9_.-]+|\[[0-9a-f:]+\])(:[0-9]{1,5})?")


def checked_origins(origins: Iterable[str]) -> frozenset[str]:
    """Return origins as browsers write them. Raises ConfigurationError."""
    if isinstance(origins, str):
        raise ConfigurationError(f"origins: must be a list, such as [{origins!r}]")
    checked = set()
    for text in origins:
        origin = str(text).lower().removesuffix("/")
        if not _ORIGIN.fullmatch(origin):
            raise ConfigurationError(
                f"origins: {text!r} must be SCHEME://HOST or SCHEME://HOST:PORT, in ASCII, without a path or a wildcard"
            )
        default_port = {"http": ":80", "https": ":443"}.get(origin.partition(":")[0], "")
        checked.add(origin.removesuffix(default_port))
    return frozenset(checked)


def start_event(status: int, fields: Headers, origin: str | None, length: int | None = None) -> dict[str, Any]:
    """Return the event that begins a response.

    Args:
        origin: the request's origin if it is allowed, else None.
        length: the bytes of the body, if they are known.
    """
    headers = list(_encoded(fields, origin))  # middleware may change the list
    if length is not None:
        headers.append((b"content-length", b"%d" % length))
    return {"type": "http.response.start", "status": status, "headers": headers}


@lru_cache(64)
def _encoded(fields: Headers, origin: str | None) -> tuple[tuple[bytes, bytes], ...]:
    exposed = dict.fromkeys(name for name, _ in fields if name != "content-type")
    if exposed:  # also without an origin, since the application's middleware may allow one
        fields += (("access-control-expose-headers", ", ".join(exposed)),)
    if origin is not None:
        fields += ("access-control-allow-origin", origin), ("access-control-allow-credentials", "true")
    return tuple([(name.encode(), value.encode("latin-1")) for name, value in fields])


def body_event(body: bytes, *, ends: bool) -> dict[str, Any]:
    """Return the event for a piece of a response's body."""
    return {"type": "http.response.body", "body": body, "more_body": not ends}


async def answer(receive: Receive, send: Send, start: dict[str, Any], body: bytes) -> None:
    """Answer a request that is no call, and drop its body."""
    with suppress(OSError):  # how newer ASGI servers say that the client has left
        await send(start)
        await send(body_event(body, ends=False))
        with suppress(Exception):  # the time is over, or middleware refuses the body, which changes no answer
            async with asyncio.timeout(LINGER):
                while (await receive()).get("more_body"):
                    pass
        await send(body_event(b"", ends=True))
