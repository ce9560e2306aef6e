"""Ask the system whether the peer of a TCP connection still reads.

A socket buffers megabytes, and accepts more only when a large part of them has left. So to a program that only writes,
a slow reader looks like a reader that has stopped.
"""

from __future__ import annotations

import math
import socket
import struct
import sys
from contextlib import suppress

#: tcpi_last_data_sent, tcpi_last_ack_recv and tcpi_notsent_bytes of Linux's `struct tcp_info`.
_TCP_INFO = struct.Struct("=44xI8xI84xI")


def time_since_progress(connection: socket.socket | None) -> float:
    """Return the seconds since the peer last took some of the bytes that wait in a socket.

    Return infinity if no bytes wait, or if the system does not tell. Only Linux tells.
    """
    if sys.platform == "linux" and connection is not None:
        with suppress(OSError, ValueError, struct.error):  # the socket is closed, or is not of TCP
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            since_sent_ms, since_acknowledged_ms, unsent_bytes = _TCP_INFO.unpack(info)
            if unsent_bytes:  # a dead peer is sent data again, and a stalled peer acknowledges probes
                return float(max(since_sent_ms, since_acknowledged_ms)) / 1000
    return math.inf
