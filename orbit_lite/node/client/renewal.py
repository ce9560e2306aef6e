"""Keeps the cluster file of a client valid while the client runs.

The client reloads a file that was replaced. It renews the certificate when it is due, and when the cluster rotates its
CA.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from orbit_lite._base.background import Tasks, start_thread
from orbit_lite._base.runtime.greenlets import run_loop
from orbit_lite.errors import ConfigurationError, ConnectError, IoError, OrbitError
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.security.upkeep import renewal_time
from orbit_lite.rpc import ConnectionPool
from orbit_lite.rpc.client.credentials import Credentials
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.credentials import ClusterCredentials

_log = logging.getLogger("orbit_lite.security")

#: Least seconds between two checks of the file.
_INTERVAL: Final = 55.0


class FileRenewal:
    """Renews the certificate in a client's cluster file when it is due, and reloads the file when it changes.

    Args:
        credentials: the credentials that were read from the file.
        make_pool: returns a pool that uses those credentials.
    """

    def __init__(self, path: Path, credentials: ClusterCredentials, make_pool: Callable[[], ConnectionPool]) -> None:
        self._path = path
        self._credentials = credentials
        self._make_pool = make_pool
        self._draw = random.random()
        self._due = time.monotonic() + _INTERVAL  # most programs end before that
        self._thread: threading.Thread | None = None
        self._tasks = Tasks()

    def look_if_due(self) -> None:
        """Start `look` in the background, unless it has run recently.

        It runs in its own thread, since the caller's event loop may end first.
        """
        if time.monotonic() >= self._due and (self._thread is None or not self._thread.is_alive()):
            self._due = time.monotonic() + _INTERVAL
            try:
                self._thread = start_thread(lambda: run_loop(self._run()), "orbit-lite cluster file")
            except ConfigurationError:  # this host has no threads
                self._tasks.spawn(self._run(), "renew the cluster file")

    async def _run(self) -> None:
        try:
            await self.look(time.time())
        except OrbitError as error:
            _log.warning("%s: the certificate could not be renewed: %s", self._path, error)

    async def look(self, now: float) -> None:
        """Reload the client's cluster file, and renew the certificate in it if renewal is due. Raises OrbitError.

        This blocks on file I/O.
        """
        self._credentials.refresh()
        file, _ = credentials_of(self._path)
        if file is None or file.identity.node_id is not None:  # another CA renews it, or the node that owns it
            return
        if not file.endpoints:  # from `cert create`: no node can renew it, and `refresh` warns before it expires
            return
        async with self._make_pool() as pool:
            renewed = await self._renew(pool, file, is_due=now >= renewal_time(file, self._draw))
        if renewed is not None:
            renewed.write(self._path)
            self._credentials.refresh()

    async def _renew(self, pool: ConnectionPool, file: ClusterFile, *, is_due: bool) -> ClusterFile | None:
        """Get a new cluster file from the cluster if the client needs one; otherwise return None.

        The client needs one if its certificate is due for renewal (`is_due`), or if the cluster's CAs differ from those
        in `file`.
        """
        problem = "no node can sign certificates"
        for url in file.endpoints:
            client = EnrolmentClient(pool.channel(url, retry=False))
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


async def keep_renewing(file: Path, warn: Callable[[str], None]) -> None:
    """Keep an operator's cluster file valid until this coroutine is cancelled, in the same way as a client does.

    The file is renewed before its certificate expires, and when the cluster rotates its CA. Failures go to `warn`.
    """

    def make_pool() -> ConnectionPool:
        pool = ConnectionPool()
        pool.credentials = Credentials(credentials)
        return pool

    credentials, problem = credentials_of(file)[1], ""
    renewal = FileRenewal(file, credentials, make_pool)
    while True:
        try:
            await renewal.look(time.time())
            problem = ""
        except OrbitError as error:
            if problem != error.message:
                warn(f"{file} could not be renewed: {error}")
            problem = error.message
        await asyncio.sleep(_INTERVAL)
