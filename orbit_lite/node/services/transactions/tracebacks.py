"""Brings the traceback of a failed method to the node of the workflow step that has called the method.

The traceback travels as metadata of the error, and only in answers to nodes. The receiver turns it into the error's
cause. No node of any release forwards the metadata of an error, so no client gets the traceback.
"""

from __future__ import annotations

from typing import Final

from orbit_lite.actors.idempotency import origin_of
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.rpc.wire.compression import HAS_GZIP
from orbit_lite.rpc.wire.details import StatusDetail
from orbit_lite.telemetry.tracebacks import MAX_TRACEBACK, traceback_text

if HAS_GZIP:  # without it, tracebacks stay on their nodes
    import zlib

#: The name of the metadata, whose value is compressed UTF-8.
_METADATA: Final = "orbit-traceback-bin"
#: Characters of the traceback. The step's own frames need room beside it.
_MAX_TEXT: Final = MAX_TRACEBACK // 2
#: Bytes of the trailers with a traceback. Larger ones may be refused, and the error with them.
_MAX_TRAILERS: Final = 12_000


class RemoteTraceback(BaseException):
    """Carries the traceback of an error that another node has raised. It is set as that error's `__cause__`.

    The traceback's text is in `__notes__`. This class derives from BaseException, not from Exception, so that it is
    never handed to a workflow's code.
    """

    __module__ = "orbit_lite"


def add_traceback(error: OrbitError, call_id: str) -> None:
    """Put a failed method's traceback into the metadata of its error, if a workflow step has caused the call.

    Call this only for an error that is sent to another node, because clients must not get the traceback.
    """
    if not (HAS_GZIP and isinstance(error, InvocationFailed)) or error.__cause__ is None or not origin_of(call_id):
        return
    packed = zlib.compress(traceback_text(error.__cause__, _MAX_TEXT).encode())
    details = sum(len(detail.value) for detail in error.details if isinstance(detail, StatusDetail))
    # The message is sent with percent escapes, and again with the details in base64.
    size = 5 * len(error.message.encode()) + len(error.raised) + 2 * (details + len(packed))
    if size <= _MAX_TRAILERS:
        error.metadata = (*error.metadata, (_METADATA, packed))


def take_traceback(error: OrbitError) -> None:
    """Move the traceback that another node has sent in an error's metadata to the error's `__cause__`.

    Do nothing if the metadata has no traceback.
    """
    packed = dict(error.metadata).get(_METADATA)
    if not isinstance(packed, bytes):
        return
    error.metadata = tuple(pair for pair in error.metadata if pair[0] != _METADATA)
    if not HAS_GZIP:
        return
    try:
        text = zlib.decompressobj().decompress(packed, 4 * _MAX_TEXT).decode(errors="replace")
    except zlib.error:
        return
    error.__cause__ = RemoteTraceback("on another node")
    error.__cause__.add_note(text)
