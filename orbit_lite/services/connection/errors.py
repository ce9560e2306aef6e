"""How a failed invocation travels on an actor stream: as one line of text, in Orbit-RS's wording.

Orbit-RS has no kind of error for a node that is draining or overloaded. Both travel as its "Cluster error: ", followed
by a word by which our client recognises them, because their callers may try another node.

A method of an Orbit-RS actor can return an error of any kind after its work, and Orbit-RS sends that text unchanged. So
only in orbit-lite's replies does the kind say whether the call ran, and whether a retry may help.
"""

from __future__ import annotations

from orbit_lite.errors import (
    PLATFORM,
    AddressableNotFound,
    DrainingError,
    Executed,
    InternalError,
    OrbitError,
    OverloadedError,
    SerializationError,
    from_description,
)
from orbit_lite.model import AddressableReference, InvocationError
from orbit_lite.rpc import status_of

_PREFIXES: dict[type[OrbitError], str] = {DrainingError: "draining: ", OverloadedError: "overloaded: "}
#: The `platform` of a reply whose kind of error would say the wrong thing about whether the call ran. Clients that do
#: not know these values take the reply for one of Orbit-RS, and conclude MAYBE.
_REFUSED, _IN_DOUBT = f"{PLATFORM}/refused", f"{PLATFORM}/may-have-run"


def write_error(error: BaseException) -> InvocationError:
    """Convert the exception of a failed call to an actor into the error reply for the caller.

    The text of an OrbitError is meant for the caller, so it is sent. The text of any other exception may contain
    private data. So the reply has only its class name and a reference id, and this node logs the rest under that id.
    """
    if not isinstance(error, OrbitError):
        error = InternalError(status_of(error).message)
    if error.executed is not Executed.NO and _from_text(error.prefix).executed is Executed.NO:
        # For example, a call that was cut off while it ran. The prefix "Cluster error: " would say that nothing ran.
        return InvocationError(error.message)
    return InvocationError(_as_text(error))


def write_handlers_error(error: BaseException) -> InvocationError:
    """Like `write_error`, for a user's handler. It may refuse a call with any kind of error, or fail with any."""
    if not isinstance(error, OrbitError):
        return write_error(error)
    text, is_refused = _as_text(error), error.executed is Executed.NO
    if is_refused == (_from_text(text).executed is Executed.NO):
        return InvocationError(text)
    return InvocationError(text, platform=_REFUSED if is_refused else _IN_DOUBT)


def read_error(
    reply: InvocationError, *, peer: str, method: str, actor: AddressableReference | None = None
) -> OrbitError:
    """Return the exception for a failed invocation's reply. Its `executed` states only what the reply proves.

    Args:
        actor: the actor that was called.
    """
    error = _from_text(reply.description).at(peer=peer, method=method)
    is_actor_missing = actor is not None and reply.description == f"{AddressableNotFound.prefix}{actor}"
    if reply.platform in (_REFUSED, _IN_DOUBT):
        error.executed = Executed.NO if reply.platform == _REFUSED else Executed.MAYBE
    elif reply.platform != PLATFORM and not is_actor_missing:
        error.retryable = False
        if error.executed is Executed.NO:
            error.executed = Executed.MAYBE
    return error


def _as_text(error: OrbitError) -> str:
    for kind, prefix in _PREFIXES.items():
        if isinstance(error, kind):
            return error.prefix + prefix + error.message
    return error.description


def _from_text(description: str) -> OrbitError:
    error = from_description(description)
    for kind, prefix in _PREFIXES.items():
        if error.message.startswith(prefix) and error.prefix == kind.prefix:
            return kind(error.message.removeprefix(prefix))
    if isinstance(error, SerializationError):
        # The arguments failed before the method ran, or its result did: the text does not say which.
        error.executed = Executed.MAYBE
    return error
