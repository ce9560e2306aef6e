"""Which HTTP proxy a client uses, and for which servers. The variables and their order are those of gRPC's C core."""

from __future__ import annotations

import base64
import ipaddress
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import unquote_to_bytes

from orbit_lite._base.system import IS_PYODIDE
from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.rpc.endpoint import Endpoint

_ARGUMENT = "proxy="


class Proxy:
    """An HTTP proxy through which a client tunnels its connections.

    Args:
        source: the name of the argument or environment variable that has set the URL, for error messages.
    """

    def __init__(self, url: str, source: str) -> None:
        if IS_PYODIDE:
            raise ConfigurationError(f"{source}: in Pyodide, the host chooses the proxy")
        login, _, address = url.removeprefix("http://").removesuffix("/").rpartition("@")
        endpoint = None
        with suppress(ParseError):  # its text could show a part of the password
            endpoint = Endpoint.parse(f"https://{address}")  # for the default port, which is 443 in gRPC
        if endpoint is None or "://" in login:
            raise ConfigurationError(f"{source}: must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")
        from orbit_lite.rpc.link.tunnel import Tunnel  # noqa: PLC0415  # few programs need HTTP/1.1

        self.make_tunnel = Tunnel
        self.endpoint = endpoint
        self.name = f"the proxy {endpoint.authority} (set by {source})"
        user, _, password = login.partition(":")
        self.authorization = b"Basic " + base64.b64encode(unquote_to_bytes(f"{user}:{password}")) if login else None


class ProxyRule:
    """Says which servers a client calls through which proxy.

    A variable may be meant for other programs, and name a proxy of another kind. So its URL is read only when a server
    needs it.

    Args:
        source: as for `Proxy`.
        direct: the hosts that need no proxy, in the format of `no_proxy`.
    """

    def __init__(self, url: str, source: str, direct: str) -> None:
        self._url = url
        self._source = source
        self._direct = direct.lower().replace(",", " ").split()
        self._proxy = Proxy(url, source) if source == _ARGUMENT else None

    @property
    def proxy(self) -> Proxy:
        """The proxy. Raises ConfigurationError for a malformed URL."""
        self._proxy = self._proxy or Proxy(self._url, self._source)
        return self._proxy

    def is_for(self, server: Endpoint) -> bool:
        """Return whether connections to the server go through the proxy."""
        hosts = [host.lower() for host in (server.host, server.name, server.authority) if host]
        return server.path is None and not any(_covers(entry, host) for entry in self._direct for host in hosts)


def proxy_of(given: str | bool | None, environment: Mapping[str, str]) -> ProxyRule | None:
    """Return the rule that a channel's argument `proxy` or the environment selects, or None without a proxy.

    `Channel` describes the argument's values. Raises ConfigurationError if the argument is a malformed URL.
    """
    if given is False:
        return None
    if given is None or given is True:
        variables = ("grpc_proxy", "https_proxy", "http_proxy") if given else ("grpc_proxy",)
        source = next((name for name in variables if name in environment), "")
        url = environment.get(source, "").strip()
    else:
        source, url = _ARGUMENT, str(given).strip()
    return ProxyRule(url, source, environment.get("no_grpc_proxy", environment.get("no_proxy", ""))) if url else None


def _covers(entry: str, host: str) -> bool:
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return entry == "*" or f".{host}".endswith(f".{entry.lstrip('*.')}")
