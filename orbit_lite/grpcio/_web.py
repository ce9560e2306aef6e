"""Choose gRPC-Web for a channel's endpoints: by their scheme, by the variable ORBIT_GRPC_WEB, or in Pyodide.

The variable exists because libraries build their targets from a host and a port, and reject or strip a scheme.
"""

from __future__ import annotations

from dataclasses import replace

from orbit_lite._base.system import IS_PYODIDE
from orbit_lite.errors import ParseError, quote
from orbit_lite.rpc.endpoint import Endpoint, _shown

WEB_VARIABLE = "ORBIT_GRPC_WEB"


def with_web(endpoints: list[Endpoint], variable: str, *, tls: bool) -> list[Endpoint]:
    """Return a target's endpoints, each replaced by its address for gRPC-Web if it has one.

    Args:
        variable: the value of ORBIT_GRPC_WEB.
        tls: whether the channel's credentials demand TLS.

    Raises:
        ValueError: the variable is malformed, or the channel would lose its TLS.
    """
    try:
        listed = _parse(variable)
    except ValueError:
        if "@" not in variable:
            raise
        raise ValueError(f"{WEB_VARIABLE}: {_shown(variable)!r} is malformed, or has a user name") from None
    chosen = [_choose(endpoint, listed) for endpoint in endpoints]
    for endpoint in chosen:
        if tls and not endpoint.tls:
            source = "its target" if endpoint in endpoints else WEB_VARIABLE
            raise ValueError(
                f"a secure channel cannot call {endpoint}, which {source} names: "
                "write grpc-web+https://, or use an insecure channel if the server has no TLS"
            )
    return chosen


def _choose(endpoint: Endpoint, listed: dict[str, Endpoint]) -> Endpoint:
    if endpoint.web_prefix is not None or endpoint.path is not None:
        return endpoint
    return listed.get(endpoint.authority, replace(endpoint, web_prefix="") if IS_PYODIDE else endpoint)


def _parse(variable: str) -> dict[str, Endpoint]:
    """Return the addresses in a value of ORBIT_GRPC_WEB, by `HOST:PORT`. Raises ValueError."""
    listed: dict[str, Endpoint] = {}
    for text in filter(None, map(str.strip, variable.split(","))):
        if not text.lower().startswith(("grpc-web+http://", "grpc-web+https://")):
            raise ValueError(f"{WEB_VARIABLE}: {quote(text)!r} must begin with grpc-web+http:// or grpc-web+https://")
        if text.count("://") > 1:
            raise ValueError(f"{WEB_VARIABLE}: separate the addresses in {quote(text)!r} by commas")
        try:
            endpoint = Endpoint.parse(text)
        except ParseError as error:
            raise ValueError(f"{WEB_VARIABLE}: {error.message}") from None
        if listed.setdefault(endpoint.authority, endpoint) != endpoint:
            raise ValueError(f"{WEB_VARIABLE} has two addresses for {endpoint.authority}: remove one")
    return listed
