"""Fast path: a health check that imports almost nothing.

Orchestrators run `orbit-lite health` every few seconds, and the answer is nearly always SERVING. So this uses a
blocking socket, without an event loop or generated messages. For any other outcome, the caller retries with the full
client, which supports TLS and reports errors.
"""

from __future__ import annotations

import re

from orbit_lite._base.fast import FAST

_PLAIN = re.compile(r"(?:http://)?([A-Za-z0-9._-]+):([0-9]{1,5})/?", re.ASCII)
#: HealthCheckResponse{status: SERVING}, with gRPC's prefix: not compressed, two bytes.
_SERVING = b"\0\0\0\0\x02\x08\x01"
#: Seconds for the whole check. A slower server is checked with the full client.
_PATIENCE = 1.0


def is_serving(endpoint: str, service: str) -> bool:
    """Return True if a quick gRPC health check without TLS answers SERVING. False means not serving, or unknown."""
    place, name = _PLAIN.fullmatch(endpoint), service.encode()
    if not FAST or place is None or len(name) > 100:
        return False
    try:
        return _ask(place[1], int(place[2]), name)
    except (OSError, ValueError, OverflowError):
        return False


def _ask(host: str, port: int, service: bytes) -> bool:
    import time

    from orbit_lite._base.system.sockets import connect
    from orbit_lite.http2 import Http2Config
    from orbit_lite.http2.connection import Connection
    from orbit_lite.http2.events import DataReceived, HeadersReceived
    from orbit_lite.http2.reading import FrameReader

    connection = Connection(Http2Config(), client=True, now=time.monotonic())
    reader = FrameReader(connection)
    request = b"\x0a%c%b" % (len(service), service) if service else b""
    stream = connection.open(
        (
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/grpc.health.v1.Health/Check"),
            (":authority", f"{host}:{port}"),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
        )
    )
    connection.send_data(stream, b"\0%b%b" % (len(request).to_bytes(4, "big"), request), end=True)
    answer, deadline = b"", time.monotonic() + _PATIENCE
    with connect(host, port, _PATIENCE) as server:
        while (left := deadline - time.monotonic()) > 0:
            server.settimeout(left)
            server.sendall(connection.take_output())
            if not (received := server.recv(65_536)):
                return False
            for event in reader.receive(received, time.monotonic()):
                if isinstance(event, DataReceived):
                    answer += event.data
                elif isinstance(event, HeadersReceived) and event.ends:
                    return answer == _SERVING and ("grpc-status", "0") in event.block.fields
    return False
