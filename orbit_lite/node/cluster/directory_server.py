"""The server that the setting `directory` names: etcd or PostgreSQL. Only the chosen one's client is imported."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from typing import Protocol

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.directory.etcd.ports import Store
from orbit_lite.directory.etcd.session import PATIENCE
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.admin.status.diagnosis import Contact
from orbit_lite.node.settings.node_config import NodeConfig, failover_of
from orbit_lite.node.settings.values import DATABASE_SCHEMES


class DirectoryServer(Protocol):
    """A client of the etcd or PostgreSQL server that keeps the directory. It connects at its first call."""

    #: The cluster's keys.
    store: Store

    def store_for_thread(self) -> AbstractAsyncContextManager[Store]:
        """Return a context manager that opens a second `Store` on the same data, for use in another thread's loop."""
        ...

    async def examine(self) -> Sequence[Contact]:
        """Return the state of each endpoint of the server, for diagnosis.

        For PostgreSQL the result is empty, because the node's readiness already shows whether it reaches the server.
        """
        ...

    async def close(self) -> None:
        """Close the connections."""


def connect(url: str, config: NodeConfig) -> DirectoryServer:
    """Return a client of the etcd or PostgreSQL server at `url`, which keeps the directory of actors.

    Raises ConfigurationError.
    """
    if url.startswith(DATABASE_SCHEMES):
        return _PostgresServer(url, config)
    return _EtcdServer(url, config)


def place_of(url: str) -> str:
    """Return the URL of an etcd or PostgreSQL directory without its user name and password.

    The result still says where the directory's data is stored. Raises ConfigurationError.
    """
    if url.startswith(DATABASE_SCHEMES):
        address = _address_of(url)
        return f"postgresql://{address}?schema={address.schema}" if address.schema else f"postgresql://{address}"
    from orbit_lite.etcd import EtcdConfig  # noqa: PLC0415  (only for nodes that use it)

    return EtcdConfig.parse(url).url


def _address_of(url: str) -> Address:
    try:
        return Address.parse(url, os.environ)
    except ValueError as error:
        raise ConfigurationError(f"directory, together with the variables PG…: must be {error}") from error


class _EtcdServer(DirectoryServer):
    def __init__(self, url: str, config: NodeConfig) -> None:
        from orbit_lite.directory.etcd.store import EtcdStore  # noqa: PLC0415  (only for nodes that use it)
        from orbit_lite.etcd import Etcd, EtcdConfig  # noqa: PLC0415  (the same)

        place = EtcdConfig.parse(url)
        self._etcd = Etcd(replace(place, prefix=""), timeout=failover_of(config) * PATIENCE)
        self.store = EtcdStore(self._etcd, place.prefix, config.cluster_id)
        self._connect_again = partial(_EtcdServer, url, config)

    @asynccontextmanager
    async def store_for_thread(self) -> AsyncIterator[Store]:
        server = self._connect_again()
        try:
            yield server.store
        finally:
            await server.close()

    async def examine(self) -> Sequence[Contact]:
        return [
            Contact(node_id="etcd", address=status.endpoint, error="; ".join(status.problems), version=status.version)
            for status in await self._etcd.status()
        ]

    async def close(self) -> None:
        await self._etcd.close()


class _PostgresServer(DirectoryServer):
    def __init__(self, url: str, config: NodeConfig) -> None:
        if find_spec("pg8000") is None:
            raise ConfigurationError('`directory` needs a driver for PostgreSQL: pip install "orbit-lite[postgres]"')
        from orbit_lite.directory.postgres.store import PostgresKeys  # noqa: PLC0415  (it needs the extra)

        self._make_keys = partial(PostgresKeys, _address_of(url), config.cluster_id, failover_of(config))
        self._keys = self._make_keys()
        self.store = self._keys

    def store_for_thread(self) -> AbstractAsyncContextManager[Store]:
        return nullcontext(self._make_keys(sharing=self._keys))

    async def examine(self) -> Sequence[Contact]:
        return ()  # one server accepts writes, and a node that cannot use it is not ready

    async def close(self) -> None:
        self._keys.close()
