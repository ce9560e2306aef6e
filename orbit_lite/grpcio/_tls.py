"""Make TLS contexts from keys and certificates in memory."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.system import IS_PYODIDE
from orbit_lite._base.system.tls import load_key, load_roots, why_unusable
from orbit_lite.grpcio._threads import call_back
from orbit_lite.rpc.tls import (
    FixedCredentials,
    client_context,
    default_trust,
    restrict_to_http2,
    trust_each_certificate,
)

_ROOTS_VARIABLE = "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
_CIPHERS_VARIABLE = "GRPC_SSL_CIPHER_SUITES"


def context_of(roots: bytes | None, key: bytes | None, chain: bytes | None, *, is_server: bool) -> ssl.SSLContext:
    """Return a TLS context for certificates and a key in PEM. Raises ValueError.

    Args:
        roots: the trusted CAs. With None, a client trusts the usual CAs, and a server asks for no certificate.
    """
    try:
        if roots is None and not is_server:
            context = client_context(os.environ.get(_ROOTS_VARIABLE) or None)
        else:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        if roots is not None:
            load_roots(context, bytes(roots))
            context.verify_mode = ssl.CERT_REQUIRED
            if not is_server:
                trust_each_certificate(context)
        restrict_to_http2(context)
        if is_server:
            context.num_tickets = 1  # each takes as long as a signature
        if ciphers := os.environ.get(_CIPHERS_VARIABLE):
            context.set_ciphers(ciphers)
        if key or chain or is_server:
            load_key(context, chain or b"", key or b"")
    except OSError as error:
        raise ValueError(f"the PEM certificates or their key cannot be used: {why_unusable(error)}") from error
    return context


def channel_context(roots: bytes | None, key: bytes | None, chain: bytes | None) -> ssl.SSLContext | None:
    """Return the context that all channels with these credentials share, or None in Pyodide. Raises ValueError."""
    if IS_PYODIDE:
        if roots or key or chain or os.environ.get(_ROOTS_VARIABLE):
            raise ValueError(
                "in Pyodide, the browser handles TLS, and takes no certificates or keys from a program: "
                f"call ssl_channel_credentials() without arguments, and leave {_ROOTS_VARIABLE} unset"
            )
        return None
    trust = ssl.SSLContext if roots is not None else default_trust(os.environ.get(_ROOTS_VARIABLE) or None)
    return _shared_context(roots, key, chain, (trust, os.environ.get(_CIPHERS_VARIABLE)))


@lru_cache(16)
def _shared_context(roots: bytes | None, key: bytes | None, chain: bytes | None, _setting: object) -> ssl.SSLContext:
    return context_of(roots, key, chain, is_server=False)


def _names_of(key: bytes, chain: bytes) -> list[str]:
    """Return the host names in a certificate.

    The `ssl` module parses only the certificate of a peer. So this performs a TLS handshake in memory, with a server
    that presents the certificate.
    """
    trusting, up, down = context_of(chain, None, None, is_server=False), ssl.MemoryBIO(), ssl.MemoryBIO()
    trusting.check_hostname = False
    trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    client = trusting.wrap_bio(down, up)
    for side in (client, context_of(None, key, chain, is_server=True).wrap_bio(up, down, server_side=True)) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    common, alternative = names_in(client.getpeercert())
    return alternative or common


def names_in(certificate: Any) -> tuple[list[str], list[str]]:
    """Return the common names and the alternative names in a result of `getpeercert`."""
    common = [value for part in certificate["subject"] for kind, value in part if kind == "commonName"]
    kinds = "DNS", "URI", "email", "IP Address"
    return common, [value for kind, value in certificate.get("subjectAltName", ()) if kind in kinds]


class ServerTls(FixedCredentials):
    """A server's TLS credentials, whose certificates can be replaced while the server runs.

    Before each handshake, this calls `fetch` to ask for a new certificate configuration. The constructor raises
    ValueError if the initial `configuration` is invalid.
    """

    def __init__(self, configuration: Any, fetch: Callable[[], Any], *, is_mutual: bool) -> None:
        super().__init__(None)
        self._fetch, self._is_mutual = fetch, is_mutual
        self._use(configuration.pairs, configuration.roots)

    def _use(self, pairs: Sequence[tuple[bytes, bytes]], roots: bytes | None) -> None:
        if self._is_mutual and not roots:
            raise ValueError("a server needs root certificates to authenticate clients")
        contexts = [context_of(roots if self._is_mutual else None, *pair, is_server=True) for pair in pairs]
        if len(pairs) > 1:
            hosts = {name.lower(): contexts[at] for at in reversed(range(len(pairs))) for name in _names_of(*pairs[at])}

            def choose(connection: Any, host: str | None, first: Any) -> None:
                host = (host or "").lower()
                connection.context = hosts.get(host) or hosts.get(re.sub("^[^.]+", "*", host), first)

            contexts[0].sni_callback = choose
        self._context = contexts[0]

    def _renew(self) -> None:
        if (configuration := self._fetch()) is not None:
            self._use(configuration.pairs, configuration.roots)

    def for_server(self) -> ssl.SSLContext:
        call_back(self._renew)
        return self._context
