"""TLS credentials from PEM that the program has in memory, such as a secret store or the environment gives it."""

from __future__ import annotations

from types import EllipsisType
from typing import TYPE_CHECKING

from orbit_lite._base.kinds import wrong_kind
from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.system.tls import load_key, why_unusable
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.tls import FixedCredentials, client_context, restrict_to_http2, trust_each_certificate
from orbit_lite.security.anchors import context_with_roots, may_end_at_intermediate

if TYPE_CHECKING:
    from ssl import SSLContext


class PemCredentials(FixedCredentials):
    """A certificate, its key and the trusted roots, for the argument `ssl` of any client or server.

    Each is PEM, as bytes or text. The certificate need not lead to `roots`, so the peer may have another CA. A client
    with these credentials encrypts every address, and verifies the server's host name.

    Raises ConfigurationError for an empty or unusable value, and for a key without its certificate or the reverse.

    Args:
        certificate: this side's certificate, followed by its intermediate CAs. A server needs it.
        key: the certificate's key, without a password.
        roots: the CAs or self-signed certificates that this side trusts; a client also takes a server's own
            certificate. With them, a server refuses each client that has no certificate from them. Without them, a
            server asks for no certificate, and a client trusts the system's CAs.
            None is refused, so that a missing secret cannot turn off the check of clients.
    """

    is_required = True

    def __init__(
        self,
        *,
        certificate: bytes | str | None = None,
        key: bytes | str | None = None,
        roots: bytes | str | EllipsisType = ...,
    ) -> None:
        super().__init__(None)
        if (certificate is None) != (key is None):
            raise ConfigurationError("give both `certificate` and `key`, or neither")
        if roots is None:
            raise ConfigurationError("`roots` is None, as from a variable that is not set; pass PEM, or leave it out")
        chain, secret = _pem("certificate", certificate), _pem("key", key)
        trusted = None if roots is ... else _pem("roots", roots)
        self._server, self._client = _contexts(trusted)
        self._can_serve = chain is not None
        if chain is not None and secret is not None:
            _present(self._server, chain, secret)
            _present(self._client, chain, secret)

    def for_server(self) -> SSLContext:
        """Return the context of a server. Raises ConfigurationError if there is no certificate."""
        self._check_can_serve()
        return self._server

    def for_client(self) -> SSLContext:
        """Return the context of a client."""
        return self._client

    def _check_can_serve(self) -> None:
        if not self._can_serve:
            raise ConfigurationError("a server needs PemCredentials with `certificate` and `key`")


def _pem(name: str, value: bytes | str | None) -> bytes | None:
    """Return an argument as bytes. No error shows its value, which may be a key."""
    if value is None:
        return None
    if not isinstance(value, (str, bytes, bytearray, memoryview)):
        raise wrong_kind(name, value, "PEM as bytes or text, such as path.read_bytes()")
    data = value.encode(errors="replace") if isinstance(value, str) else bytes(value)
    if b"-----BEGIN " not in data:
        problem = "has no line -----BEGIN: pass the PEM itself, not a path, base64 or DER" if data else "is empty"
        raise ConfigurationError(f"`{name}` {problem}")
    return data


def _contexts(roots: bytes | None) -> tuple[SSLContext, SSLContext]:
    """Return the contexts of a server and of a client that trust these roots."""
    if roots is None:
        server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), client_context()
    else:
        try:
            server = context_with_roots(ssl.PROTOCOL_TLS_SERVER, roots)
            client = context_with_roots(ssl.PROTOCOL_TLS_CLIENT, roots)
        except OSError as error:
            raise ConfigurationError(f"`roots` must be certificates: {why_unusable(error)}") from None
        server.verify_mode = ssl.CERT_REQUIRED
        trust_each_certificate(client)
        if may_end_at_intermediate(server, "`roots`"):
            server.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    server.num_tickets = 1  # each takes as long as a signature
    restrict_to_http2(server)
    restrict_to_http2(client)
    return server, client


def _present(context: SSLContext, chain: bytes, key: bytes) -> None:
    try:
        load_key(context, chain, key)
    except OSError as error:
        raise ConfigurationError(f"`certificate` and `key` cannot be used: {why_unusable(error)}") from error
