"""Convert an exception that left a handler into the status that the caller gets."""

from __future__ import annotations

import logging
import random

from grpclib.exceptions import GRPCError  # services raise it: those that betterproto generates, and users' own

from orbit_lite._system import in_forked_child
from orbit_lite.errors import OrbitError, Status
from orbit_lite.rpc.context import current_call
from orbit_lite.rpc.wire.details import as_details
from orbit_lite.rpc.wire.errors import StatusReply, told_to_caller

__all__ = ["status_of"]

log = logging.getLogger("orbit_lite.rpc")
#: Not `secrets`, for which PyPy opens /dev/urandom each time: a chroot may lack that file.
_references = random.Random()
in_forked_child(_references.seed)


def status_of(exception: BaseException) -> StatusReply:
    """Return the status, text and metadata that the client gets for an exception that a handler has raised.

    - An OrbitError is sent with its class, code and text. A GRPCError is sent with its code and text.
    - Any other exception becomes UNKNOWN, as in every gRPC library. Its text may contain private data, so the client
      gets only the class name and a reference id. The server logs the whole exception under that id.

    This function is not used when a call is cancelled or reaches its deadline.
    """
    if isinstance(exception, OrbitError):
        told = told_to_caller(exception)
        text = exception.description if told else exception.message
        # An error with a peer comes from another server's reply; its metadata does not belong to this call.
        metadata = (*exception.metadata, *told) if exception.peer is None else ()
        return StatusReply(exception.code, text, as_details(exception.details), metadata)
    if isinstance(exception, GRPCError):
        return StatusReply(Status(exception.status.value), exception.message or "", as_details(exception.details))
    reference = _references.randbytes(4).hex()
    kind = type(exception).__name__
    call = current_call()
    extra = {} if call is None else {"method": call.method, "peer": str(call.peer)}
    extra["reference"] = reference
    log.error("handler failed: %s, reference %s", kind, reference, exc_info=exception, extra=extra)
    if isinstance(exception, ImportError) and (exception.name or "").startswith("orbit_lite."):
        advice = "its installed files have changed or are out of reach, so restart it"
        return StatusReply(Status.FAILED_PRECONDITION, f"the server cannot load {exception.name}: {advice}")
    return StatusReply(Status.UNKNOWN, f"{kind} in the handler; reference {reference}")
