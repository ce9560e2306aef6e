"""The settings of a connection, and how it announces them."""

from __future__ import annotations

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.http2 import Http2Config
from orbit_lite.http2.connection import Connection
from tests.http2.wire import Wire

LARGEST = (1 << 31) - 1


@pytest.mark.parametrize(
    ("name", "low", "high"),
    [
        ("max_concurrent_streams", 1, LARGEST),
        ("stream_window", 65_535, LARGEST),
        ("connection_window", 65_535, LARGEST),
        ("largest_window", 65_535, LARGEST),
        ("max_frame_size", 1 << 14, (1 << 24) - 1),
        ("max_header_list_size", 1, (1 << 32) - 1),
    ],
)
def test_values_that_the_protocol_cannot_express_are_refused(name: str, low: int, high: int) -> None:
    for value in (low, high):
        Connection(Http2Config(**{name: value}), client=False, now=0.0)  # type: ignore[arg-type]
    for value in (low - 1, high + 1):
        with pytest.raises(ConfigurationError, match=f"{name}={value}: must be .*from {low} to {high}"):
            Http2Config(**{name: value})  # type: ignore[arg-type]


def settings(payload: bytes) -> dict[int, int]:
    return {
        int.from_bytes(payload[at : at + 2], "big"): int.from_bytes(payload[at + 2 : at + 6], "big")
        for at in range(0, len(payload), 6)
    }


def test_servers_announce_their_limits() -> None:
    config = Http2Config(
        max_concurrent_streams=7, stream_window=70_000, connection_window=80_000, max_frame_size=20_000,
        max_header_list_size=9000,
    )  # fmt: skip
    first, update = Wire(ready=False, config=config).take()
    assert (first.kind, first.flags, first.stream_id) == (0x4, 0, 0)
    assert settings(first.payload) == {3: 7, 4: 70_000, 5: 20_000, 6: 9000}
    assert (update.kind, update.stream_id, int.from_bytes(update.payload, "big")) == (0x8, 0, 80_000 - 65_535)


def test_clients_begin_with_the_preface_and_want_no_pushes() -> None:
    connection = Wire(client=True, ready=False, config=Http2Config(connection_window=65_535)).connection
    output = bytes(connection.take_output())
    assert output.startswith(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
    (first,) = Wire().parse(output)
    assert settings(first.payload) == {2: 0, 4: 1 << 20, 5: 64 << 10, 6: 16 << 10}
