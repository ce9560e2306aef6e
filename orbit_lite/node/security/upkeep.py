"""Keeps the certificate of a node valid, and its copy of the cluster's CA complete.

A certificate is renewed at a random moment between 50 and 80 % of its lifetime. So a cluster's nodes do not all renew
at once, and there is time left if nobody can sign. It is renewed soon after the CA is rotated, and when the node has
moved to an address that the certificate does not name.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite._base.text import ip_of
from orbit_lite.errors import ConnectError, OrbitError
from orbit_lite.model import Role
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.node.security.registrar import Registrar
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security.authority import check_hosts
from orbit_lite.security.cluster_file import ClusterFile, read_private
from orbit_lite.security.credentials import _hosts_in

_log = logging.getLogger("orbit_lite.security")

_Answer = TypeVar("_Answer")

#: Fractions of a certificate's lifetime.
_EARLIEST, _LATEST = 0.5, 0.8
#: Seconds between two full checks, and the pause after a failure.
_INTERVAL: Final = 3600.0
_PAUSE = Backoff(1.0, 300.0)
#: Seconds between two checks for new members.
_POLL: Final = 1.0


def renewal_time(file: ClusterFile, draw: float) -> float:
    """Return when to renew a certificate, in seconds since 1970.

    Args:
        draw: a random number from 0 to 1, which spreads the renewals of different nodes.
    """
    return file.issued + (file.expires - file.issued) * (_EARLIEST + (_LATEST - _EARLIEST) * draw)


def _canonical(host: str) -> str:
    return str(ip_of(host) or host.lower())


class Upkeep:
    """Renews one node's certificate and updates its cluster file in the background, from `start` to `close`.

    Args:
        path: the node's cluster file.
        hosts: the node's names and addresses.
        leads: returns whether this node is responsible for rotating an old CA.
        changed: is called in a thread after each change of the file.
    """

    def __init__(
        self,
        path: Path,
        record: SecurityRecord,
        registrar: Registrar,
        pool: ConnectionPool,
        *,
        hosts: Sequence[str],
        leads: Callable[[], bool],
        changed: Callable[[], object],
    ) -> None:
        self._path = path
        self._record = record
        self._registrar = registrar
        self._pool = pool
        self._hosts = hosts
        self._leads = leads
        self._changed = changed
        self._draw = random.random()
        self._news = asyncio.Event()
        self._tasks = Tasks()
        record.listen(self._news.set)

    def start(self) -> None:
        """Start the background task that renews the node's certificate. Raft must already be running."""
        self._tasks.spawn(self._run(), "certificates")

    async def close(self) -> None:
        """Stop the background task that renews the node's certificate."""
        await self._tasks.cancel()

    async def _run(self) -> None:
        failures = 0
        while True:
            self._news.clear()
            members = self._registrar.others
            try:
                pause = await self.look(time.time())
                failures = 0
            except OrbitError as error:
                failures += 1
                pause = _PAUSE.after(failures, random.random())
                if failures > 3:  # a node that starts has no leader at first
                    _log.warning("certificates could not be renewed, next try in %.0f s: %s", pause, error)
            await self._wait(pause, members)

    async def _wait(self, seconds: float, members: tuple[str, ...]) -> None:
        """Wait for `seconds`, but return early if the cluster's record of certificates or its members' URLs change.

        The URLs matter because the node's cluster file lists them, and so has to be updated.

        Args:
            members: the members' URLs as the caller last saw them.
        """
        while seconds > 0 and not self._news.is_set() and self._registrar.others == members:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(seconds, _POLL)):
                    await self._news.wait()
            seconds -= _POLL

    async def look(self, now: float) -> float:
        """Do whichever maintenance of the node's credentials is due, and return the seconds until the next check.

        This may fetch the cluster's CA from another node, replace an old CA, renew the node's certificate, and update
        the node's cluster file. Raises OrbitError.
        """
        file = await asyncio.to_thread(ClusterFile.read, self._path)
        await self._registrar.found()
        if not self._record.newest:  # the node has not caught up yet; it is notified when it has
            await self._keep(file, endpoints=tuple(dict.fromkeys((*self._registrar.others, *file.endpoints))))
            return _INTERVAL
        if Role.VOTER in file.identity.roles and (digest := self._registrar.lacks):
            authority = await self._ask_others(lambda client: client.fetch_authority(digest), "give the authority")
            await self._registrar.keep(authority)
            _log.info("this node keeps the cluster's certificate authority now")
        if self._leads():
            await self._registrar.replace_old_authority(now)
        issued = self._record.issued.get(f"{file.serial:x}")
        is_old = issued is not None and issued.authority != self._record.newest
        due = renewal_time(file, self._draw)
        if is_old or now >= due or await asyncio.to_thread(self._has_moved):
            file = await self._renew(file)
            due = renewal_time(file, self._draw)
        roots = self._record.roots
        chain = file.chain[: len(roots)]  # the rest leads to CAs that are no longer trusted
        await self._keep(file, endpoints=self._registrar.others, roots=roots, chain=chain)
        return max(1.0, min(_INTERVAL, due - now))

    def _has_moved(self) -> bool:
        """Return whether the node has a host name or address that its certificate lacks."""
        try:
            check_hosts(self._hosts)
            return not {*map(_canonical, self._hosts)} <= {*map(_canonical, _hosts_in(self._path))}
        except (OSError, OrbitError):  # the node's credentials report a file that they cannot load
            return False

    async def _keep(self, file: ClusterFile, **news: tuple[str, ...]) -> None:
        """Save `file` as the node's cluster file, unless the file on disk already has the same text.

        Args:
            news: new values for fields of `file`, by field name. They are applied first.
        """
        current = replace(file, **news)  # type: ignore[arg-type]  # names of its fields
        if current.text != await asyncio.to_thread(read_private, self._path):
            await asyncio.to_thread(current.write, self._path)
            await asyncio.to_thread(self._changed)

    async def _renew(self, file: ClusterFile) -> ClusterFile:
        """Return a new key and certificate for the identity in `file`. If this node cannot sign, ask other nodes."""
        mine = await self._registrar.issue(file.identity, by=f"{file.serial:x}", hosts=self._hosts)
        if mine is not None:
            return mine

        async def ask(client: EnrolmentClient) -> ClusterFile | None:
            found = await client.renew(self._hosts)
            return found if isinstance(found, ClusterFile) else None

        return await self._ask_others(ask, "sign certificates")

    async def _ask_others(self, ask: Callable[[EnrolmentClient], Awaitable[_Answer | None]], what: str) -> _Answer:
        """Send a request to the cluster's other nodes in turn, and return the first answer that is not None.

        Raises ConnectError if no node gives such an answer.

        Args:
            ask: sends the request through the given node's client.
            what: the purpose of the request, which completes the error message "no other node can …".
        """
        problem = ""
        for url in self._registrar.others:
            try:
                answer = await ask(EnrolmentClient(self._pool.channel(url, retry=False)))
            except OrbitError as error:
                problem = f": {error}"
                continue
            if answer is not None:
                return answer
        raise ConnectError(f"no other node can {what}{problem}")
