"""What each process of `orbit-lite run` is told."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import NamedTuple


class Settings(NamedTuple):
    """The command's arguments and options, which its `--help` describes.

    Attributes:
        bind: the host of the ports.
        path: the Unix socket that takes the place of `port`, or None.
        http_serves_calls: whether `http_port` serves the services, or only the metrics.
    """

    names: tuple[str, ...]
    bind: str
    path: str | None
    socket_mode: int | None
    port: int
    http_port: int | None
    http_serves_calls: bool
    origins: tuple[str, ...]
    certificate: Path | None
    key: Path | None
    roots: Path | None
    reflection: bool
    drain_timeout: float
    log_level: str
    log_format: str


class HttpSockets(NamedTuple):
    """The sockets that `--http-port` needs.

    Attributes:
        listener: the port itself.
        metrics: this worker's port on loopback, at which the workers read its metrics. None without workers.
        metrics_ports: those ports of all workers, in the workers' order.
    """

    listener: socket.socket
    metrics: socket.socket | None = None
    metrics_ports: tuple[int, ...] = ()
