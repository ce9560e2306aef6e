"""One connection, for clients and servers: the asyncio side of `http2`, with streams, timers and keep-alive."""

import orbit_lite.telemetry.logs  # noqa: F401  # sets up the library's loggers
from orbit_lite._base.runtime.host import preload_standard_library

preload_standard_library()  # here, because every server, client and node loads this package
