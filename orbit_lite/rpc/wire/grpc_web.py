"""What gRPC-Web adds to gRPC's frames: trailers as the last frame of the body, and bodies in base64. Without I/O.

Source: grpc/doc/PROTOCOL-WEB.md.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Iterable

from orbit_lite.errors import OrbitError, quote
from orbit_lite.rpc.wire.compression import GZIP, can_decompress, decompress
from orbit_lite.rpc.wire.framing import PREFIX
from orbit_lite.rpc.wire.metadata import Headers

GRPC_WEB = "application/grpc-web"
#: Flags of a frame.
COMPRESSED = 0x01
TRAILERS = 0x80
#: Most bytes of a response's headers, and of its trailers, that a client reads.
MAX_HEADERS = 64 * 1024
#: Keeps nginx, and whatever else would compress or collect a response, from holding back the messages of a stream.
UNBUFFERED = ("x-accel-buffering", "no"), ("cache-control", "no-store, no-transform")

_PADDED_PART = re.compile(rb"[^=]+={0,2}|=")


def trailers_frame(trailers: Iterable[tuple[str, str]]) -> bytes:
    """Return the frame that ends a response's body."""
    block = "".join([f"{name}: {value}\r\n" for name, value in trailers]).encode("latin-1")
    return PREFIX.pack(TRAILERS, len(block)) + block


class ResponseReader:
    """Splits the body of a response into its messages and its trailers. It buffers no message.

    Attributes:
        encoding: that of the trailers, if they are compressed.
        trailers: None until they are complete. Bytes after them are ignored.
        problem: why the trailers cannot be read, if so. The messages before them are valid.
    """

    __slots__ = ("_missing", "_rest", "encoding", "problem", "trailers")

    def __init__(self) -> None:
        self._missing = 0  # bytes that the current message lacks
        self._rest = b""  # an incomplete prefix, or incomplete trailers
        self.encoding = GZIP
        self.trailers: Headers | None = None
        self.problem: str | None = None

    def feed(self, data: bytes) -> bytes:
        """Take a piece of the body, and return the bytes that belong to messages and their prefixes. Never raises."""
        if self.trailers is not None or self.problem is not None:
            return b""
        data = self._rest + data
        at = self._missing
        while (start := at + PREFIX.size) <= len(data):
            flags, size = PREFIX.unpack_from(data, at)
            if flags & TRAILERS:
                if size > MAX_HEADERS:
                    self.problem = f"the trailers have {size} bytes; the limit is {MAX_HEADERS}"
                elif start + size <= len(data):
                    self._read_trailers(flags, data[start : start + size])
                break
            at = start + size
        self._rest = data[at:]
        self._missing = max(0, at - len(data))
        return data[:at]

    def _read_trailers(self, flags: int, block: bytes) -> None:
        if flags == TRAILERS | COMPRESSED and can_decompress(self.encoding):
            try:
                block = b"".join(decompress(block, MAX_HEADERS, self.encoding))
            except OrbitError as error:
                self.problem = f"the trailers cannot be read: {error.message}"
                return
        elif flags != TRAILERS:
            self.problem = f"the trailers have the flags {flags:#04x}"
            return
        trailers = []
        for line in block.splitlines():
            name, colon, value = line.decode("latin-1").partition(":")
            if name and colon:
                trailers.append((name.lower(), value.strip(" \t")))
            elif line:
                self.problem = f"the trailers have the line {quote(line.decode('latin-1'))!r}"
                return
        self.trailers = tuple(trailers)


class Base64Reader:
    """Decodes a body in base64. Padding may stand in its middle, since a sender may encode each frame by itself."""

    __slots__ = ("_rest",)

    def __init__(self) -> None:
        self._rest = b""  # up to three characters

    def feed(self, data: bytes, ends: bool) -> bytes:
        """Take a piece of the body, and return what can be decoded so far. Raises ValueError."""
        text = self._rest + data.translate(None, b"\r\n")  # the program `base64` writes lines
        whole = len(text) if ends else len(text) - len(text) % 4
        self._rest = text[whole:]
        parts = _PADDED_PART.findall(text, 0, whole)
        if any(len(part) % 4 for part in parts):
            raise ValueError("wrong padding")
        return b"".join([b64decode(part, validate=True) for part in parts])
