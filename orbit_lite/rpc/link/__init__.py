"""One connection, for clients and servers: the asyncio side of `http2`, with streams, timers and keep-alive."""

import codecs
from contextlib import suppress

from orbit_lite import _lazy

_lazy.offer(__name__)

# Python imports a text encoding at its first use, which may come after a chroot. Sockets and TLS use "idna".
for _encoding in ("ascii", "idna", "latin-1", "unicode_escape", "utf-16", "utf-32"):
    with suppress(LookupError):  # a restricted host may lack it
        codecs.lookup(_encoding)
