"""How a failed invocation travels on an actor stream: as one line of text, in Orbit-RS's wording.

Orbit-RS has no kind of error for a node that is draining or overloaded. Both travel as its "Cluster error: ", followed
by a word by which our client recognises them, because their callers may try another node.
"""

from __future__ import annotations

from orbit_lite.errors import (
    ClusterError,
    DrainingError,
    Executed,
    InternalError,
    OrbitError,
    OverloadedError,
    SerializationError,
    from_description,
)
from orbit_lite.model import InvocationError
from orbit_lite.rpc import status_of

__all__ = ["read_error", "write_error"]

_MARKS: dict[type[OrbitError], str] = {DrainingError: "draining: ", OverloadedError: "overloaded: "}


def write_error(error: BaseException) -> InvocationError:
    """Return the reply for an exception that ended an invocation.

    An OrbitError was raised for the caller, so its text is sent. Other texts may quote data: we send only the name of
    the class, with a reference id under which our log has the rest.
    """
    if not isinstance(error, OrbitError):
        error = InternalError(status_of(error).message)
    if isinstance(error, ClusterError) and error.executed is not Executed.NO:
        # For example, a call that was cut off while it ran. The prefix "Cluster error: " would say that nothing ran.
        return InvocationError(error.message)
    for kind, mark in _MARKS.items():
        if isinstance(error, kind):
            return InvocationError(error.prefix + mark + error.message)
    return InvocationError(error.description)


def read_error(reply: InvocationError, *, peer: str, method: str) -> OrbitError:
    """Return the error that a reply stands for. `executed` states only what the peer's text proves."""
    error = from_description(reply.description, peer=peer, method=method)
    for kind, mark in _MARKS.items():
        if error.message.startswith(mark) and error.prefix == kind.prefix:
            return kind(error.message.removeprefix(mark), peer=peer, method=method)
    if isinstance(error, SerializationError):
        # The arguments failed before the method ran, or its result did: the text does not say which.
        error.executed = Executed.MAYBE
    return error
