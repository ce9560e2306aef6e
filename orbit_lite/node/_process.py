"""What only a node with a process of its own does: it uses the user's credentials to join, and ends the process."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading
import time
from dataclasses import replace
from pathlib import Path

from orbit_lite.node.settings.naming import identified
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.node.settings.values import Contact
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security import JoinToken
from orbit_lite.security.clusters import credentials_of, find
from orbit_lite.security.enrolment import EnrolmentClient
from orbit_lite.security.registrar import INVITED

_INVITED = 600.0  # lifetime in seconds of the token for a node that joins a cluster on its own machine
_ORPHAN_GRACE = 5.0  # seconds for the node to stop after its parent has ended


def invited(config: NodeConfig) -> NodeConfig:
    """Return the configuration with a token, if the cluster to join is one of this machine that wants one."""
    if config.token is not None or config.cluster_file is not None or config.secure is False:
        return config
    found = next(((url, file) for url in config.join if (file := find(url)) is not None), None)
    if found is None or (config := identified(config)).has_cluster_file:
        return config
    contact = Contact.invited(config.join[0], asyncio.run(_ask_for_token(*found)))
    return replace(config, join=(contact, *config.join[1:]))


async def _ask_for_token(url: str, file: Path) -> JoinToken:
    """Ask the node at `url` to invite one node. file: the cluster's, on this machine."""
    async with ConnectionPool(ssl=credentials_of(file)[1]) as pool:
        client = EnrolmentClient(pool.channel(url))
        return await client.invite(INVITED["voter"], _INVITED, once=True)


def exit_blocked() -> None:
    """End the process, whose event loop cannot stop it. The log may be what blocks, so do not wait long for it."""
    message = "the node exits: an event loop has been blocked for `stall_timeout`. See `exit_on_stall`"
    telling = threading.Thread(target=logging.getLogger("orbit_lite.node").error, args=(message,), daemon=True)
    try:
        telling.start()
        telling.join(1.0)
    finally:
        os._exit(1)


def end_with_stdin() -> None:
    """Wait until stdin closes, then stop the node as SIGTERM does. If that takes too long, end the process."""
    try:
        while os.read(0, 1024):  # not sys.stdin, whose lock would still be held when the interpreter ends
            pass
    except OSError:
        pass  # a missing stdin counts as closed
    signal.raise_signal(signal.SIGTERM)
    time.sleep(_ORPHAN_GRACE)
    os._exit(1)
