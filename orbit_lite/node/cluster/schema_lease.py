"""Stops a node whose database schema is in use by nodes on another etcd: both clusters would run the same actors.

One row names a member, and its directory. All members renew it, so it expires only after the whole cluster has stopped,
and a move to another etcd needs no command. It is checked only at the start, and never stops a running node.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from typing import Final, NoReturn

from orbit_lite._store.postgres.database import Database
from orbit_lite._store.postgres.schema import NOW_MS
from orbit_lite.errors import ConfigurationError, OrbitError, StateUnavailable, quote
from orbit_lite.model import Directory, NodeInfo
from orbit_lite.node._local import LocalNode

__all__ = ["SchemaLease"]

#: The row's lifetime as a share of `lease_duration`.
_TTL: Final = 2 / 3
#: So many renewals by strangers prove another cluster. One may come from a member that has just left.
_PROOF: Final = 2
_CREATE: Final = """
CREATE TABLE IF NOT EXISTS $schema.lease (
    id BIGINT PRIMARY KEY, directory TEXT, node TEXT, until_ms BIGINT, renewals BIGINT
)
"""
_IS_OURS: Final = "SELECT 1 FROM pg_attribute WHERE attrelid = '$schema.lease'::REGCLASS AND attname = 'until_ms'"
#: Writes the row if it has at most `left_ms` to live. So the rate of writes does not grow with the cluster.
_WRITE: Final = f"""
UPDATE $schema.lease SET directory = :directory, node = :node, until_ms = {NOW_MS} + :ttl_ms::BIGINT,
    renewals = renewals + :renewals::BIGINT
WHERE until_ms <= {NOW_MS} + :left_ms::BIGINT
"""  # noqa: S608  # only constants are inserted


class SchemaLease:
    """url: the URL of the node's etcd."""

    def __init__(self, node: LocalNode, directory: Directory, url: str, database: Database) -> None:
        from orbit_lite.etcd import EtcdConfig  # noqa: PLC0415  (only for nodes that use etcd)

        self.is_joined = False
        self._node = node
        self._directory = directory
        self._database = database
        self._name = f"cluster {node.config.cluster_id!a} on {EtcdConfig.parse(url).url}"
        self._ttl = node.config.lease_duration * _TTL
        self._seen: set[int] = set()

    async def join(self) -> None:
        """Take or share the lease. Raises ConfigurationError if another cluster runs; else StateUnavailable."""
        if self.is_joined:
            return
        run = self._database.reader.run
        # Even with IF NOT EXISTS, CREATE needs a privilege that the user may have lost since the first start.
        if await run("SELECT to_regclass('$schema.lease') IS NULL") == [[True]]:
            await run(_CREATE)
        if await run(_IS_OURS) != [[1]]:
            raise ConfigurationError(f"in {self._database}, the table `lease` belongs to another application")
        await run("INSERT INTO $schema.lease VALUES (1, '', '', 0, 0) ON CONFLICT DO NOTHING")
        await self._write(left=0, renewals=0)
        [(name, holder, renewals)] = await run("SELECT directory, node, renewals FROM $schema.lease")
        if name == self._name or await self._is_member(holder):  # two URLs may lead to the same etcd
            self.is_joined = True
            return
        self._seen.add(renewals)
        use = f"{self._database} is in use by {quote(name, 500)}"
        if len(self._seen) > _PROOF:
            raise ConfigurationError(
                f"{use}, such as {quote(holder)}. This node is in {self._name}, and would run the same actors again: "
                "give it their --directory and --cluster-id, or another --state. To change etcd, stop all nodes first"
            )
        raise StateUnavailable(f"{use}, or was until a moment ago")

    async def _is_member(self, holder: str) -> bool:
        try:
            await self._directory.refresh()
        except OrbitError as error:
            raise StateUnavailable(error.message) from error
        return any(
            view.reachable and not view.is_self and _name(view.node) == holder for view in self._directory.members()
        )

    async def keep(self) -> NoReturn:
        """Renew the lease while this node is a member, until cancelled."""
        while True:
            if self._directory.permit() is not None:
                with suppress(OrbitError):  # the store's `problem` reports it
                    await self._write(left=self._ttl * 3 / 4, renewals=1)
            await asyncio.sleep(self._ttl * random.uniform(1 / 4, 1 / 3))

    async def _write(self, *, left: float, renewals: int) -> None:
        times = {"ttl_ms": round(self._ttl * 1000), "left_ms": round(left * 1000)}
        node = _name(self._node.info)
        await self._database.reader.run(_WRITE, directory=self._name, node=node, renewals=renewals, **times)


def _name(node: NodeInfo) -> str:
    return f"{node.id} at {node.url}"
