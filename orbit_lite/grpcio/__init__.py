"""grpcio's API on this library's engine. After `install()`, `import grpc` gives this package.

grpcio's documentation describes all other names.
"""

from orbit_lite.grpcio import _install
from orbit_lite.grpcio import _private as _private
from orbit_lite.grpcio import aio as aio
from orbit_lite.grpcio._channel import channel_ready_future as channel_ready_future
from orbit_lite.grpcio._channel import insecure_channel as insecure_channel
from orbit_lite.grpcio._channel import secure_channel as secure_channel
from orbit_lite.grpcio._credentials import *  # noqa: F403
from orbit_lite.grpcio._handlers import *  # noqa: F403
from orbit_lite.grpcio._install import install as install
from orbit_lite.grpcio._intercept import intercept_channel as intercept_channel
from orbit_lite.grpcio._interfaces import *  # noqa: F403
from orbit_lite.grpcio._server import server as server

__version__ = _install.VERSION

xds_channel_credentials = xds_server_credentials = _install.missing("xDS")
alts_channel_credentials = alts_server_credentials = _install.missing("ALTS")
protos, services, protos_and_services = map(_install.from_tools, ("_protos", "_services", "_protos_and_services"))

__all__ = ["install"]  # it adds grpcio's names
