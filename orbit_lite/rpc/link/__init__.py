"""One connection, for clients and servers: the asyncio side of `http2`, with streams, timers and keep-alive."""

from orbit_lite import _lazy

_lazy.offer(__name__)
