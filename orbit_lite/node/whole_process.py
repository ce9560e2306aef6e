"""What a node needs when it is the whole process: signal handling, forced exits, and joining by the user's credentials.

SIGTERM and SIGINT drain and stop the node, a second signal stops it at once, and SIGHUP reloads its settings.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

from orbit_lite._base.background import create_task
from orbit_lite._base.runtime.exits import exit_now
from orbit_lite._base.system.processes import end_as_orphan, wait_for_end_of_stdin
from orbit_lite._base.system.signals import (
    HANG_UP,
    TERMINATE,
    handling_in_loop,
    ignore_same_request_at_exit,
    is_same_request,
    note_stop_request,
)
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.node.security.clusters import credentials_of, find
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.security.record import INVITED
from orbit_lite.node.settings.naming import identified
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.node.settings.values import Contact
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security import JoinToken

_INVITED = 600.0  # lifetime in seconds of the token for a node that joins a cluster on its own machine
_log = logging.getLogger("orbit_lite.node.signals")


def invited(config: NodeConfig) -> NodeConfig:
    """Return the configuration with a join token added, if the cluster to join runs on this machine and needs a token.

    The token is requested with the user's local credentials for that cluster.
    """
    if config.token is not None or config.cluster_file is not None or config.secure is False:
        return config
    found = next(((url, file) for url in config.join if (file := find(url)) is not None), None)
    if found is None or (config := identified(config)).has_cluster_file:
        return config
    contact = Contact.invited(config.join[0], asyncio.run(_ask_for_token(*found)))
    return replace(config, join=(contact, *config.join[1:]))


async def _ask_for_token(url: str, file: Path) -> JoinToken:
    """Ask the node at `url` for a single-use join token, with which a new node can join its cluster as a voter.

    Args:
        file: a file on this machine with credentials for that cluster, which authenticate the request.
    """
    async with ConnectionPool(ssl=credentials_of(file)[1]) as pool:
        client = EnrolmentClient(pool.channel(url))
        return await client.invite(INVITED["voter"], _INVITED, once=True)


def exit_blocked() -> None:
    """End the process with status 1, because an event loop is blocked and the node cannot stop normally."""
    exit_now(
        1,
        logging.getLogger("orbit_lite.node"),
        "the node exits: an event loop has been blocked for `stall_timeout`. See `exit_on_stall`",
    )


def end_with_stdin() -> None:
    """Wait until stdin closes, then stop the node as SIGTERM does. If that takes too long, end the process."""
    wait_for_end_of_stdin()
    end_as_orphan()


@dataclass(eq=False, repr=False)
class Signals:
    """A context manager that handles SIGTERM, SIGINT and SIGHUP for a node. It has no effect outside the main thread.

    Attributes:
        drain: called on the first SIGTERM or SIGINT.
        stop: called after the drain, or at once on a second signal.
        reload: called on SIGHUP. None leaves SIGHUP unhandled.
    """

    node_id: NodeId
    _: KW_ONLY
    drain: Callable[[], Awaitable[object]]
    stop: Callable[[], None]
    reload: Callable[[], object] | None

    def __post_init__(self) -> None:
        self._installed = ExitStack()
        self._ending: asyncio.Task[None] | None = None

    def __enter__(self) -> Self:
        try:
            for number in (*TERMINATE, signal.SIGINT):
                self._installed.enter_context(handling_in_loop([number], partial(self._end, number)))
            ignore_same_request_at_exit()
            if self.reload is not None:
                self._installed.enter_context(handling_in_loop(HANG_UP, partial(self._hang_up, self.reload)))
        except (RuntimeError, ValueError) as error:
            _log.debug("signals are not handled: %s", error)
        return self

    def __exit__(self, *_: object) -> None:
        self._installed.close()
        if self._ending is not None:
            self._ending.cancel()

    def _end(self, number: int) -> None:
        if self._ending is None:
            note_stop_request(number)
            self._ending = create_task(self._drain_and_stop(), name="drain on signal")
        elif not is_same_request(number):
            _log.warning("second signal: node %s stops at once", self.node_id)
            self.stop()

    async def _drain_and_stop(self) -> None:
        try:
            await self.drain()
        finally:
            self.stop()

    def _hang_up(self, reload: Callable[[], object]) -> None:
        try:
            reload()
        except OrbitError as error:
            _log.error("the configuration was not reloaded, the old one stays: %s", error)
