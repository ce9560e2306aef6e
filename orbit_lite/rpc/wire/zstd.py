"""Messages in Zstandard (RFC 8878), by the standard library of Python 3.14 and later.

Python's module is imported only when a setting or a peer names zstd.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

from orbit_lite.rpc.wire.errors import Internal, ResourceExhausted

#: Whether this Python was built with zstd. `load` may still fail, as after a chroot.
HAS_ZSTD = sys.version_info >= (3, 14) and find_spec("_zstd") is not None
#: A message may make its reader keep a window of 2**23 bytes, as in HTTP (RFC 9659). The levels up to 19 need no more.
_WINDOW_LOG = 23


def load() -> Any:
    """Return the module `compression.zstd`, or None if it cannot be imported."""
    if not HAS_ZSTD:
        return None
    try:
        from compression import zstd  # type: ignore[import-not-found, unused-ignore]  # noqa: PLC0415
    except ImportError:
        return None
    return zstd


def pieces_of(packed: bytes, step: int) -> Iterator[bytes]:
    """Yield the content of one frame in pieces of at most `step` bytes. Raises the errors of `decompress`."""
    zstd = load()
    if zstd is None:
        raise Internal("received message is compressed by zstd, which this Python cannot import")
    if not packed:  # some encoders write no frame for an empty message
        return
    unpacker = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: _WINDOW_LOG})
    source = memoryview(packed)
    taken = 0
    try:
        while not unpacker.eof:
            portion = source[taken : taken + step] if unpacker.needs_input else b""
            taken += len(portion)
            piece = unpacker.decompress(portion, step)
            if not piece and unpacker.needs_input and taken == len(packed):
                raise Internal("received message is compressed and cut off")
            yield piece
    except zstd.ZstdError as error:
        if "too much memory" in str(error):  # the error has no code
            problem = "received message needs a zstd window of over 8 MiB; its sender must use a level up to 19"
            raise ResourceExhausted(problem, retryable=False) from error
        raise Internal(f"received message cannot be decompressed: {error}") from error
    if unpacker.unused_data or taken < len(packed):
        raise Internal("received message has bytes after its compressed content")
