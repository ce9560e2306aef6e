"""Keeps the cluster file of a client valid while the client runs.

The client reloads a file that was replaced. It renews the certificate when it is due, and when the cluster rotates its
CA.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import time
from pathlib import Path
from typing import Final

from orbit_lite.background import Tasks
from orbit_lite.errors import ConnectError, IoError, OrbitError
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.clusters import credentials_of
from orbit_lite.security.credentials import ClusterCredentials
from orbit_lite.security.enrolment import EnrolmentClient
from orbit_lite.security.upkeep import renewal_time

__all__ = ["FileRenewal"]

_log = logging.getLogger("orbit_lite.security")

#: Seconds between two checks of the file.
_INTERVAL: Final = 60.0


class FileRenewal:
    """The renewal of one file. credentials: those in the file. pool: uses them."""

    def __init__(self, path: Path, credentials: ClusterCredentials, pool: ConnectionPool) -> None:
        self._path = path
        self._credentials = credentials
        self._pool = pool
        self._draw = random.random()
        self._tasks = Tasks()

    def start(self) -> None:
        """Check the file once a minute from now on."""
        self._tasks.spawn(self._run(), "cluster file")

    async def close(self) -> None:
        """Stop renewing."""
        await self._tasks.cancel()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(_INTERVAL)  # first: most programs end before anything is due
            try:
                await self.look(time.time())
            except OrbitError as error:
                _log.warning("%s: the certificate could not be renewed: %s", self._path, error)

    async def look(self, now: float) -> None:
        """Renew the certificate if it is due, and use what is in the file. Raises OrbitError."""
        await asyncio.to_thread(self._credentials.refresh)
        file, _ = await asyncio.to_thread(credentials_of, self._path)
        if file is None or file.identity.node_id is not None:  # another CA renews it, or the node that owns it
            return
        renewed = await self._renew(file, is_due=now >= renewal_time(file, self._draw))
        if renewed is not None:
            await asyncio.to_thread(renewed.write, self._path)
            await asyncio.to_thread(self._credentials.refresh)

    async def _renew(self, file: ClusterFile, *, is_due: bool) -> ClusterFile | None:
        """Return new credentials, or None if the old ones are not due and no node has other CAs."""
        problem = "no node can sign certificates"
        for url in file.endpoints:
            client = EnrolmentClient(self._pool.channel(url, retry=False))
            try:
                if not is_due and await client.roots() in ((), file.roots):
                    return None
                is_due = True
                found = await client.renew() if os.access(self._path.parent, os.W_OK) else None
            except OrbitError as error:
                problem = str(error)
                continue
            if found is None:
                raise IoError("its folder is read-only: replace the file with one from `orbit-lite cert export`")
            if isinstance(found, ClusterFile):
                return found
        if is_due:
            raise ConnectError(problem)
        return None
