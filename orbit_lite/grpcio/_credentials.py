"""The credentials of calls, channels and servers. None shows its content in `repr`."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from orbit_lite.grpcio import _tls
from orbit_lite.grpcio._interfaces import LocalConnectionType


@dataclass(frozen=True, repr=False, eq=False)
class CallCredentials:
    """Credentials for individual calls. They consist of plugins, each of which adds metadata such as an auth token."""

    plugins: tuple[Any, ...]


@dataclass(frozen=True, repr=False, eq=False)
class _Transport:
    """Base class of channel and server credentials.

    Attributes:
        tls: a function that returns the value for the `ssl` argument of `orbit_lite.rpc`. None without TLS.
        local: for gRPC's local credentials, the allowed kind of connection: a Unix socket, or TCP on this machine. None
            allows any peer.
        plugins: the call credentials that apply to every call.
    """

    tls: Callable[[], Any] | None = None
    local: LocalConnectionType | None = None
    plugins: tuple[Any, ...] = ()


class ChannelCredentials(_Transport):
    """The credentials with which a client's channel secures its connections, such as its TLS certificates."""

    is_secure = property(lambda self: self.tls is not None or self.local is not None)


class ServerCredentials(_Transport):
    """The credentials with which a server secures the connections to one of its ports, such as its TLS certificates."""


class ServerCertificateConfiguration:
    """The keys and certificates of a server, and the CAs of its clients."""

    def __init__(self, private_key_certificate_chain_pairs: Any, root_certificates: bytes | None = None) -> None:
        self.pairs, self.roots = list(private_key_certificate_chain_pairs or ()), root_certificates
        if not self.pairs:
            raise ValueError("a server needs at least one pair of a private key and a certificate chain")


def ssl_server_certificate_configuration(
    private_key_certificate_chain_pairs: Any, root_certificates: bytes | None = None
) -> ServerCertificateConfiguration:
    return ServerCertificateConfiguration(private_key_certificate_chain_pairs, root_certificates)


def ssl_channel_credentials(
    root_certificates: Any = None, private_key: Any = None, certificate_chain: Any = None
) -> ChannelCredentials:
    given = root_certificates, private_key, certificate_chain
    if not all(isinstance(pem, bytes | None) for pem in given):
        raise TypeError("certificates and keys must be bytes: the content of PEM files")
    return ChannelCredentials(partial(_tls.channel_context, *given))


def local_channel_credentials(local_connect_type: Any = LocalConnectionType.LOCAL_TCP) -> ChannelCredentials:
    return ChannelCredentials(local=LocalConnectionType(local_connect_type))


def metadata_call_credentials(metadata_plugin: Any, name: str | None = None) -> CallCredentials:
    variables = copy_context()
    return CallCredentials((lambda *args: variables.copy().run(metadata_plugin, *args),))


def access_token_call_credentials(access_token: str) -> CallCredentials:
    return metadata_call_credentials(lambda _, answer: answer([("authorization", f"Bearer {access_token}")], None))


def composite_call_credentials(*call_credentials: Any) -> CallCredentials:
    return CallCredentials(tuple(plugin for one in call_credentials for plugin in one.plugins))


def composite_channel_credentials(channel_credentials: Any, *call_credentials: CallCredentials) -> Any:
    plugins = composite_call_credentials(channel_credentials, *call_credentials).plugins
    return replace(channel_credentials, plugins=plugins)


def compute_engine_channel_credentials(call_credentials: CallCredentials) -> Any:
    """Return TLS credentials that trust the default CAs, combined with `call_credentials`.

    Google Cloud's clients call this function even outside Google's network. grpcio's version also supports ALTS,
    Google's own transport security. These clients need ALTS only for Google's DirectPath, and otherwise use TLS.
    """
    return composite_channel_credentials(ssl_channel_credentials(), call_credentials)


def ssl_server_credentials(
    private_key_certificate_chain_pairs: Any, root_certificates: bytes | None = None, require_client_auth: bool = False
) -> ServerCredentials:
    if require_client_auth and root_certificates is None:
        raise ValueError("require_client_auth needs root_certificates")
    configuration = ServerCertificateConfiguration(private_key_certificate_chain_pairs, root_certificates)
    return dynamic_ssl_server_credentials(configuration, lambda: None, require_client_auth)


def dynamic_ssl_server_credentials(
    initial_certificate_configuration: Any,
    certificate_configuration_fetcher: Any,
    require_client_authentication: bool = False,
) -> ServerCredentials:
    first, fetch = initial_certificate_configuration, certificate_configuration_fetcher
    if not isinstance(first, ServerCertificateConfiguration) or not callable(fetch):
        raise TypeError("expected a ServerCertificateConfiguration, and a function that returns the next one")
    return ServerCredentials(partial(_tls.ServerTls, first, fetch, is_mutual=require_client_authentication))


def local_server_credentials(local_connect_type: Any = LocalConnectionType.LOCAL_TCP) -> ServerCredentials:
    return ServerCredentials(local=LocalConnectionType(local_connect_type))


def insecure_server_credentials() -> ServerCredentials:
    return ServerCredentials()
