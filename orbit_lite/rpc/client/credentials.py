"""The credentials that this side presents, and the servers it trusts. They apply to all calls and connections."""

from __future__ import annotations

import os
from dataclasses import replace

from orbit_lite.rpc.client._proxy import Proxy, proxy_of
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.tls import TlsLike, tls_credentials
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata

__all__ = ["Credentials"]


class Credentials:
    """The credentials of a pool or a channel, for all its connections and calls.

    ssl: for endpoints with TLS; None = trust the system's certificate authorities. metadata: sent with every call.
    proxy: see `Channel`. Raises MetadataError and ConfigurationError.
    """

    def __init__(
        self,
        ssl: TlsLike | None = None,
        metadata: MetadataLike | Metadata | None = None,
        proxy: str | bool | None = None,
    ) -> None:
        self.metadata = as_metadata(metadata)
        self.tls = tls_credentials(ssl)
        self._is_given = ssl is not None
        self.proxy = proxy
        self._proxy = proxy_of(proxy, os.environ)

    def proxy_for(self, endpoint: Endpoint) -> Proxy | None:
        """Return the proxy on the way to a server, if there is one. It also looks up the server's name."""
        return self._proxy if self._proxy is not None and self._proxy.is_for(endpoint) else None

    def endpoint(self, text: str) -> Endpoint:
        """Parse an address. Cluster credentials force TLS, whatever the scheme. Raises ParseError."""
        endpoint = Endpoint.parse(text)
        return replace(endpoint, tls=True) if self.tls.is_required else endpoint

    def member(self, text: str) -> Endpoint:
        """Parse an address of the one service for which the credentials were given. `HOST:PORT` has TLS then, too."""
        endpoint = self.endpoint(text)
        is_bare = "://" not in text and endpoint.path is None
        return replace(endpoint, tls=True) if is_bare and self._is_given else endpoint
