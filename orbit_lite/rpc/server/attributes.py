"""The attributes of a server that a program may assign, as the server's parts see them."""

from __future__ import annotations

from typing import Protocol

from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.queueing import QueueWatch
from orbit_lite.telemetry.metrics import CallStats


class ServerAttributes(Protocol):
    """A part reads these attributes at each use, and keeps no copy, since a program may assign another object."""

    config: ServerConfig
    stats: CallStats
    queue: QueueWatch
