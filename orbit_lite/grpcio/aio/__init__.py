"""grpcio's API for asyncio. Channels and servers run on the program's own loop."""

from collections.abc import Sequence
from typing import Any

from orbit_lite.grpcio.aio._channel import insecure_channel as insecure_channel
from orbit_lite.grpcio.aio._channel import secure_channel as secure_channel
from orbit_lite.grpcio.aio._intercept import InterceptedUnaryUnaryCall as InterceptedUnaryUnaryCall
from orbit_lite.grpcio.aio._interfaces import *  # noqa: F403
from orbit_lite.grpcio.aio._metadata import Metadata as Metadata
from orbit_lite.grpcio.aio._server import server as server

ChannelArgumentType = Sequence[tuple[str, Any]]


def init_grpc_aio() -> None:
    """Do nothing. In grpcio this starts the C library, which this package does not have."""


def shutdown_grpc_aio() -> None:
    """Do nothing. In grpcio this stops the C library, which this package does not have."""


__all__: list[str] = []  # `install` adds grpcio's names
