"""The server that the command `call` reaches, and how."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from orbit_lite._base.system.tls import load_key_file, why_unusable
from orbit_lite.cli.develop.call_schema import FileSchema, ReflectedSchema, Schema
from orbit_lite.cli.places import place_of
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Channel, TransportConfig
from orbit_lite.rpc.rpc_config import LARGEST_MESSAGE
from orbit_lite.rpc.tls import TlsLike, client_context, restrict_to_http2
from orbit_lite.services import ReflectionClient


@dataclass(frozen=True)
class Target:
    """A server, with what the command's options say about it.

    Attributes:
        authority: the server's name, if that is not the host in `address`.
        timeout: the seconds for connecting, for reflection, and for the call.
        tls: None takes the credentials of a cluster that this machine knows at the address, if there is one.
        files: replaces reflection.
    """

    address: str
    authority: str | None
    metadata: Sequence[tuple[str, str | bytes]]
    timeout: float
    tls: TlsLike | None
    files: FileSchema | None

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[tuple[Channel, Schema]]:
        """Connect, and yield the channel with the server's declarations. Raises OrbitError."""
        config = TransportConfig(
            connect_timeout=min(self.timeout, 3600.0),
            request_timeout=self.timeout,
            max_message_size=LARGEST_MESSAGE,  # only the server's limit counts, since no option could raise ours
        )
        tls = self.tls or place_of(self.address).credentials
        channel = Channel.from_url(
            self.address, config=config, ssl=tls, metadata=self.metadata, authority=self.authority
        )
        async with channel:
            await channel.connect()
            yield channel, self.files or ReflectedSchema(ReflectionClient(channel, timeout=self.timeout))


def tls_of(certificate: Path | None, key: Path | None, roots: Path | None) -> TlsLike | None:
    """Return the credentials that the options name, or None if they name none. Raises ConfigurationError."""
    if roots is not None:
        from orbit_lite.security import ClusterCredentials, CredentialFiles

        files = CredentialFiles(roots=roots, certificate=certificate, key=key or certificate)
        credentials = ClusterCredentials(files, None)
        try:
            credentials.for_client()  # checks the files
        except ConfigurationError as error:
            if "local issuer" not in error.message:
                raise
            advice = "if the server has another CA than this certificate, put both CAs into the file of --roots"
            raise ConfigurationError(f"{error.message}: {advice}") from error
        return credentials
    if certificate is None:
        return None
    context = client_context()
    restrict_to_http2(context)
    try:
        load_key_file(context, certificate, key)
    except OSError as error:
        place = key or "the same file, as there is no --key"
        problem = f"the certificate in {certificate} cannot be used with a key in {place}: {why_unusable(error)}"
        raise ConfigurationError(problem) from error
    return context
