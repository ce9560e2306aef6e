"""Compression of messages: gzip, deflate, or `identity` for none. Source: grpc/doc/compression.md.

A small message can unpack to a huge one, so `decompress` unpacks in steps and checks the limit at each step.
"""

from __future__ import annotations

from collections.abc import Iterator

from orbit_lite.rpc.wire.errors import Internal, ResourceExhausted

try:
    import zlib
except ImportError:  # a Python may be built without it
    HAS_GZIP = False
else:
    HAS_GZIP = True


IDENTITY = "identity"
GZIP, DEFLATE = "gzip", "deflate"
#: Encodings that this side accepts, as the value of grpc-accept-encoding.
ACCEPTED = f"{IDENTITY},{DEFLATE},{GZIP}" if HAS_GZIP else IDENTITY

#: Smaller messages, in bytes, are not compressed.
WORTH_IT = 256
#: Bytes that one step unpacks: about a millisecond of work.
STEP = 1 << 18
_GZIP_BITS = 31  # zlib's value for exactly one gzip member
_EITHER_BITS = 47  # the same, or the zlib format, which gRPC calls deflate


def accepts(header: str | None, encoding: str) -> bool:
    """Return whether a peer that sent this grpc-accept-encoding accepts messages in the encoding."""
    return encoding == IDENTITY or (header is not None and encoding in (part.strip() for part in header.split(",")))


def compress(message: bytes, *, deflate: bool = False) -> bytes | None:
    """Return the message as gzip or deflate, or None if that saves nothing."""
    if len(message) < WORTH_IT:
        return None
    packer = zlib.compressobj(level=6, wbits=zlib.MAX_WBITS if deflate else _GZIP_BITS)
    packed = packer.compress(message) + packer.flush()
    return packed if len(packed) < len(message) else None


def decompress(packed: bytes, max_size: int) -> Iterator[bytes]:
    """Decompress a message, and yield it in pieces of at most `STEP` bytes, so that other tasks can run in between.

    Raises:
        ResourceExhausted: the decompressed message is larger than `max_size` bytes.
        Internal: `packed` is damaged or truncated, or has extra bytes after the compressed data.
    """
    unpacker = zlib.decompressobj(wbits=_EITHER_BITS)
    source = memoryview(packed)
    size = taken = 0
    try:
        while not unpacker.eof:
            portion = source[taken : taken + STEP]  # zlib copies what it leaves of its input
            piece = unpacker.decompress(portion, min(STEP, max_size + 1 - size))
            left = unpacker.unused_data if unpacker.eof else unpacker.unconsumed_tail  # type: ignore[redundant-expr]
            taken += len(portion) - len(left)
            size += len(piece)
            if size > max_size:
                raise ResourceExhausted(
                    f"received message is larger than the limit of {max_size} bytes when decompressed "
                    "(the receiver's max_message_size)",
                    retryable=False,
                )
            if not piece and taken == len(packed) and not unpacker.eof:
                raise Internal("received message is compressed and cut off")
            yield piece
    except zlib.error as error:
        raise Internal(f"received message cannot be decompressed: {error}") from error
    if taken < len(packed):
        raise Internal("received message has bytes after its compressed content")
