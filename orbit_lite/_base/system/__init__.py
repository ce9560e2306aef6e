"""All that differs between Linux, macOS and Windows. No other package asks which system it runs on.

This file has the facts that every client needs, because each further module makes a client start later.
"""

from __future__ import annotations

import math
import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from orbit_lite.errors import ConfigurationError

__all__ = [
    "IS_PYODIDE",
    "IS_WINDOWS",
    "PATIENCE",
    "PEEK_FLAG",
    "PROBE_IDLE_OPTION",
    "PROBE_INTERVAL_OPTION",
    "USER_TIMEOUT_OPTION",
    "count_resent",
    "forgive_resets",
    "in_forked_child",
    "need_posix",
    "peer_credentials",
    "time_since_progress",
    "unix_family",
]

#: For this package only. Code that uses names which a system lacks must compare `sys.platform`, for mypy.
IS_WINDOWS: Final = sys.platform == "win32"
#: Whether Python runs inside JavaScript, which offers `fetch` in place of sockets.
IS_PYODIDE: Final = sys.platform == "emscripten"
#: Seconds after which a waiting thread checks again. Only Windows needs it, where Ctrl-C does not interrupt a lock.
PATIENCE: Final = 0.2 if IS_WINDOWS else None
#: The TCP options for the seconds before the first probe, which macOS calls TCP_KEEPALIVE, and between two probes.
PROBE_IDLE_OPTION: Final[int | None] = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", None))
PROBE_INTERVAL_OPTION: Final[int | None] = getattr(socket, "TCP_KEEPINTVL", None)
#: The TCP option for the milliseconds after which Linux gives up a peer that acknowledges nothing.
USER_TIMEOUT_OPTION: Final[int | None] = getattr(socket, "TCP_USER_TIMEOUT", None)
#: The flag by which a read leaves the data in the socket. GraalPy has none, and would ignore its number.
PEEK_FLAG: Final[int | None] = getattr(socket, "MSG_PEEK", None)
#: tcpi_last_data_sent, tcpi_last_ack_recv and tcpi_notsent_bytes of Linux's `struct tcp_info`.
_TCP_INFO = struct.Struct("=44xI8xI84xI")
_IS_POWERPC = sys.platform == "linux" and os.uname().machine.startswith("ppc")
#: Linux's option that tells the peer of a Unix socket. PyPy has no name for it, and on PowerPC it has another number.
_SO_PEERCRED: Final[int] = getattr(socket, "SO_PEERCRED", 21 if _IS_POWERPC else 17)
#: The pid, uid and gid of Linux's `struct ucred`.
_UCRED = struct.Struct("=iII")
#: The uid and the first of the 16 groups of macOS's `struct xucred`.
_XUCRED = struct.Struct("=4xI4xI60x")
#: The level and the options by which macOS tells the peer of a Unix socket (sys/un.h).
_SOL_LOCAL, _LOCAL_PEERCRED, _LOCAL_PEERPID = 0, 1, 2


def count_resent(connection: socket.socket) -> int | None:
    """Return how many packets of a TCP connection the system has sent again, or None if it does not tell."""
    count = b""
    if sys.platform == "linux":
        with suppress(OSError):
            count = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)[100:]  # tcpi_total_retrans
    return int.from_bytes(count, sys.byteorder) if count else None


def time_since_progress(connection: socket.socket | None) -> float:
    """Return the seconds since the peer last took some of the bytes that wait in a socket.

    A socket buffers megabytes, and accepts more only when a large part of them has left. So writes alone cannot tell a
    slow reader from a reader that has stopped.

    Return infinity if no bytes wait, or if the system does not tell. Only Linux tells.
    """
    if sys.platform == "linux" and connection is not None:
        with suppress(OSError, ValueError, struct.error):  # the socket is closed, or is not of TCP
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            since_sent_ms, since_acknowledged_ms, unsent_bytes = _TCP_INFO.unpack(info)
            if unsent_bytes:  # a dead peer is sent data again, and a stalled peer acknowledges probes
                return float(max(since_sent_ms, since_acknowledged_ms)) / 1000
    return math.inf


def peer_credentials(connection: socket.socket | None) -> tuple[int | None, int | None, int | None]:
    """Return the uid, gid and pid of the process at the other end of a Unix socket, as they were when it connected.

    Each is None if the system does not tell it.
    """
    uid = gid = pid = None
    if connection is not None:
        with suppress(OSError, struct.error):  # the connection has ended
            if sys.platform == "linux" and connection.family == socket.AF_UNIX:
                pid, uid, gid = _UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, _SO_PEERCRED, _UCRED.size))
            elif sys.platform == "darwin" and connection.family == socket.AF_UNIX:
                uid, gid = _XUCRED.unpack(connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
                pid = connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    return uid, gid, pid or None  # Linux says 0 for a process outside our namespace of pids


def in_forked_child(reset: Callable[[], object]) -> None:
    """Call a function in the child after each fork: the parent's tasks and threads do not run there."""
    if hasattr(os, "register_at_fork"):  # Windows does not fork
        os.register_at_fork(after_in_child=reset)


def unix_family() -> socket.AddressFamily:
    """Return the address family of Unix sockets. Raises OSError on Windows."""
    family: socket.AddressFamily | None = getattr(socket, "AF_UNIX", None)
    if family is None:
        raise OSError("this system has no Unix sockets: use HOST:PORT")
    return family


class _ForgivingSocket(socket.socket):
    __slots__ = ()

    def shutdown(self, how: int, /) -> None:
        with suppress(OSError):
            super().shutdown(how)


def forgive_resets(connection: object) -> None:
    """On Windows, let asyncio close this socket cleanly even if the peer has reset the connection.

    asyncio's default loop there calls `shutdown` before `close`, and `shutdown` fails after a reset. Without this
    function, the loop would log a traceback, and leave the socket open.
    """
    if IS_WINDOWS and type(connection) is socket.socket:
        connection.__class__ = _ForgivingSocket


def need_posix(refusal: str) -> None:
    """On Windows, raise ConfigurationError with the message `refusal`. On other systems, do nothing."""
    if IS_WINDOWS:
        raise ConfigurationError(refusal)
