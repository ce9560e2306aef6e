"""The credentials of both ports. Clients need a certificate if the command names roots, and only then."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

from orbit_lite.security import ClusterCredentials, CredentialFiles


def load_credentials(certificate: Path, key: Path | None, roots: Path | None) -> ClusterCredentials:
    """Read and check the files. Raises ConfigurationError."""
    files = CredentialFiles(certificate=certificate, key=key or certificate, roots=roots or certificate)
    credentials = ClusterCredentials(files, None)
    credentials._is_one_way = roots is None
    credentials.load()
    if roots is not None and credentials.identity is None:
        credentials = ClusterCredentials(files, "default")  # without a cluster's name, clients would get no identity
        credentials.load()
    return credentials


class _Http1Context(ssl.SSLContext):
    """Stands in for the newest context of some credentials, because asyncio keeps one context for a port.

    Attributes:
        credentials: serve no other port, since their contexts are changed to offer HTTP/1.1.
    """

    credentials: ClusterCredentials

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        context = self.credentials.for_server()
        context.set_alpn_protocols(["http/1.1"])
        return context.wrap_bio(*arguments, **options)


def http1_context(credentials: ClusterCredentials) -> ssl.SSLContext:
    """Return the context for an HTTP/1.1 port with these credentials."""
    context = _Http1Context(ssl.PROTOCOL_TLS_SERVER)
    context.credentials = credentials
    return context
