"""Compression of messages: gzip, deflate, zstd, or `identity` for none. Source: grpc/doc/compression.md.

A small message can unpack to a huge one, so `decompress` unpacks in steps and checks the limit at each step.
"""

from __future__ import annotations

from collections.abc import Iterator

from orbit_lite.rpc.wire import zstd
from orbit_lite.rpc.wire.errors import Internal, ResourceExhausted

try:
    import zlib
except ImportError:  # a Python may be built without it
    HAS_GZIP = False
else:
    HAS_GZIP = True


IDENTITY = "identity"
GZIP, DEFLATE, ZSTD = "gzip", "deflate", "zstd"
#: Encodings that need no further import, as the value of grpc-accept-encoding. A client offers zstd only if it has that
#: setting, and so has loaded it: after a chroot, it could not read the reply of a call that has run.
ACCEPTED = f"{IDENTITY},{DEFLATE},{GZIP}" if HAS_GZIP else IDENTITY
#: What servers offer, and clients with zstd.
ALL_ACCEPTED = f"{ACCEPTED},{ZSTD}" if zstd.HAS_ZSTD else ACCEPTED
#: The encodings of a server's replies by its setting `compression`, the best first.
OF_REPLIES = {None: (), GZIP: (GZIP,), ZSTD: (ZSTD, GZIP) if HAS_GZIP else (ZSTD,)}

#: Smaller messages, in bytes, are not compressed.
WORTH_IT = 256
#: Bytes that one step unpacks: about a millisecond of work.
STEP = 1 << 18
_GZIP_BITS = 31  # zlib's value for exactly one gzip member
_EITHER_BITS = 47  # the same, or the zlib format, which gRPC calls deflate


def accepts(header: str | None, encoding: str) -> bool:
    """Return whether a peer that sent this grpc-accept-encoding accepts messages in the encoding."""
    return encoding == IDENTITY or (header is not None and encoding in (part.strip() for part in header.split(",")))


def can_decompress(encoding: str) -> bool:
    """Return whether this side can read messages in the encoding. For zstd, this imports Python's module."""
    return zstd.load() is not None if encoding == ZSTD else accepts(ACCEPTED, encoding)


def compress(message: bytes, encoding: str = GZIP) -> bytes | None:
    """Return the message in the encoding, or None if that saves nothing."""
    if len(message) < WORTH_IT:
        return None
    if encoding == ZSTD:
        packed: bytes = zstd.load().compress(message)
    else:
        packer = zlib.compressobj(level=6, wbits=zlib.MAX_WBITS if encoding == DEFLATE else _GZIP_BITS)
        packed = packer.compress(message) + packer.flush()
    return packed if len(packed) < len(message) else None


def decompress(packed: bytes, max_size: int, encoding: str = GZIP) -> Iterator[bytes]:
    """Decompress a message, and yield it in pieces of at most `STEP` bytes, so that other tasks can run in between.

    Raises:
        ResourceExhausted: the decompressed message is larger than `max_size` bytes, or needs too large a window.
        Internal: `packed` is damaged or truncated, or has extra bytes after the compressed data.
    """
    pieces_of = zstd.pieces_of if encoding == ZSTD else _zlib_pieces_of
    size = 0
    for piece in pieces_of(packed, min(STEP, max_size + 1)):
        size += len(piece)
        if size > max_size:
            raise ResourceExhausted(
                f"received message is larger than the limit of {max_size} bytes when decompressed "
                "(the receiver's max_message_size)",
                retryable=False,
            )
        yield piece


def _zlib_pieces_of(packed: bytes, step: int) -> Iterator[bytes]:
    unpacker = zlib.decompressobj(wbits=_EITHER_BITS)
    source = memoryview(packed)
    taken = 0
    try:
        while not unpacker.eof:
            portion = source[taken : taken + STEP]  # zlib copies what it leaves of its input
            piece = unpacker.decompress(portion, step)
            left = unpacker.unused_data if unpacker.eof else unpacker.unconsumed_tail  # type: ignore[redundant-expr]
            taken += len(portion) - len(left)
            if not piece and taken == len(packed) and not unpacker.eof:
                raise Internal("received message is compressed and cut off")
            yield piece
    except zlib.error as error:
        raise Internal(f"received message cannot be decompressed: {error}") from error
    if taken < len(packed):
        raise Internal("received message has bytes after its compressed content")
