"""Errors that carry a gRPC status.

`RpcError` has one subclass per status. Some of them also derive from one of the library's error families, so that
`except NetworkError` catches a failure however it was noticed.

An orbit-lite server sends the class of its error in trailing metadata. The caller's error then belongs to that class
and to the status's class: a node that shuts down raises an error that is both DrainingError and Unavailable.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from grpclib.const import Status as GrpclibStatus
from grpclib.exceptions import GRPCError

from orbit_lite._base.caches import cached_property
from orbit_lite.errors import (
    OUTAGE_METADATA,
    AuthenticationError,
    Executed,
    NetworkError,
    OrbitError,
    Status,
    TimeoutError,
    kind_of,
    mark_outage,
    quote,
)
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, Value

#: Trailing metadata of a failed call: the error's `orb_code`, whether the call ran (`Executed`), and whether a retry
#: may succeed later or elsewhere ("true" or "false"; left out if the class implies it).
CODE_METADATA = "orbit-code"
EXECUTED_METADATA = "orbit-executed"
RETRYABLE_METADATA = "orbit-retryable"

#: Classes created by `_both`: at most one for each pair of a declared class and a status.
_COMBINED: dict[tuple[type[OrbitError], type[RpcError]], type[RpcError]] = {}
_EXECUTED = {executed.value: executed for executed in Executed}
_RETRYABLE = {"true": True, "false": False}
_ORB_CODE = re.compile(r"ORB-[0-9]{4}")
#: Most characters of a peer's text in an error's message.
_LONGEST_TEXT = 800


class _GrpclibError(GRPCError):
    """grpclib's `GRPCError`, with a constructor that takes a message. The original expects a status first."""

    def __init__(self, *args: object) -> None:
        super(GRPCError, self).__init__(*args)


class RpcError(OrbitError, _GrpclibError):
    """A call ended with a status other than OK. Either the peer sent it, or the gRPC layer on this side set it.

    The attribute `executed` says whether the server's handler has run. It is YES for the statuses that no gRPC library
    produces by itself (grpc/doc/statuscodes.md), since only a handler can have sent those. An RpcError is also
    grpclib's `GRPCError`.

    Attributes:
        message: the peer's text as received. `str()` shortens it to one line.
    """

    message: str
    orb_code = "ORB-2002"
    executed = Executed.MAYBE
    retryable = False

    @cached_property
    def status(self) -> GrpclibStatus:  # type: ignore[override]  # it can be set all the same
        """`code` as a member of grpclib's `Status`."""
        return GrpclibStatus(self.code.value)

    def __str__(self) -> str:
        text = f"{self.code.name}: {quote(self.message, _LONGEST_TEXT)}" if self.message else self.code.name
        return self._with_places(text)

    @classmethod
    def _combined_with(cls, raised: type[OrbitError]) -> type[RpcError]:
        """Return the class for a peer's error of the class `raised` that has come with this class's status."""
        return _both(raised, cls)


class Cancelled(RpcError):
    """The call was cancelled, by either side."""

    code = Status.CANCELLED
    orb_code = "ORB-2001"


class UnknownError(RpcError):
    """The peer's handler failed without giving a reason."""

    code = Status.UNKNOWN


class InvalidArgument(RpcError):
    """The request itself is invalid, whatever the state of the system."""

    code = Status.INVALID_ARGUMENT
    orb_code = "ORB-2003"
    executed = Executed.YES


class DeadlineExceeded(RpcError, TimeoutError):
    """The call's deadline passed before the call ended."""

    code = Status.DEADLINE_EXCEEDED
    orb_code = "ORB-2004"
    retryable = True


class NotFound(RpcError):
    """The requested thing does not exist."""

    code = Status.NOT_FOUND
    orb_code = "ORB-2005"
    executed = Executed.YES


class AlreadyExists(RpcError):
    """The thing to create exists already."""

    code = Status.ALREADY_EXISTS
    orb_code = "ORB-2006"
    executed = Executed.YES


class PermissionDenied(RpcError, AuthenticationError):
    """The caller is known but lacks permission."""

    code = Status.PERMISSION_DENIED
    orb_code = "ORB-2007"
    executed = Executed.NO


class ResourceExhausted(RpcError):
    """The call has hit a limit. For example, a message is too large, a quota is used up, or a queue is full."""

    code = Status.RESOURCE_EXHAUSTED
    orb_code = "ORB-2008"
    retryable = True


class FailedPrecondition(RpcError):
    """The system is not in the state that the call needs."""

    code = Status.FAILED_PRECONDITION
    orb_code = "ORB-2009"
    executed = Executed.YES


class Aborted(RpcError):
    """The call lost a conflict with another call."""

    code = Status.ABORTED
    orb_code = "ORB-2010"
    executed = Executed.YES


class OutOfRange(RpcError):
    """The call went beyond a valid range, for example by reading past the end of a file.

    Orbit-RS also sends this status for a request that is larger than its size limit.
    """

    code = Status.OUT_OF_RANGE
    orb_code = "ORB-2011"


class Unimplemented(RpcError):
    """The peer does not have this service or method."""

    code = Status.UNIMPLEMENTED
    orb_code = "ORB-2012"
    executed = Executed.NO


class Internal(RpcError):
    """A peer broke the protocol, or failed an internal check."""

    code = Status.INTERNAL
    orb_code = "ORB-2013"


class Unavailable(RpcError, NetworkError):
    """The peer cannot serve the call now. A retry may succeed, later or at another peer."""

    code = Status.UNAVAILABLE
    orb_code = "ORB-2014"
    retryable = True


class DataLoss(RpcError):
    """Data is lost or damaged beyond recovery."""

    code = Status.DATA_LOSS
    orb_code = "ORB-2015"
    executed = Executed.YES


class Unauthenticated(RpcError, AuthenticationError):
    """The caller sent no valid proof of its identity."""

    code = Status.UNAUTHENTICATED
    orb_code = "ORB-2016"
    executed = Executed.NO


_CLASSES = {kind.code: kind for kind in RpcError.__subclasses__()}


def rpc_error(
    status: Status,
    message: str,
    *,
    details: Sequence[object] = (),
    metadata: MetadataLike | Metadata = (),
    executed: Executed | None = None,
    retryable: bool | None = None,
    peer: str | None = None,
    method: str | None = None,
    attempt: int | None = None,
) -> RpcError:
    """Return the error of a call that ended with `status`, which must not be OK.

    Args:
        metadata: the trailing metadata. The server may name the error's class there, and `executed` and `retryable`.
        executed: overrides the server's value.
        retryable: overrides the server's value.
    """
    pairs = metadata if isinstance(metadata, Metadata) else Metadata(metadata)
    by_status = kind = _CLASSES[status]
    code = None
    stated = executed
    if pairs:
        if executed is None:
            executed = _EXECUTED.get(str(pairs.get(EXECUTED_METADATA)))
        if retryable is None:
            retryable = _RETRYABLE.get(str(pairs.get(RETRYABLE_METADATA)))
        code = str(pairs.get(CODE_METADATA))
        if (raised := kind_of(code)) is not None:
            kind = _both(raised, by_status)
            message = message.removeprefix(raised.prefix)
            if kind is not by_status:
                message = quote(message, _LONGEST_TEXT)
                retryable = raised.retryable if retryable is None else retryable
                # The class describes the place where it is raised; on the way here a handler may have run.
                executed = by_status.executed if executed is None else executed
    error = kind(
        message,
        code=status,
        details=details,
        metadata=pairs.items(),
        executed=stated,
        retryable=retryable,
        peer=peer,
        method=method,
        attempt=attempt,
    )
    if executed is not None:
        error.executed = executed
    if kind is not by_status:
        error.complete()
    if OUTAGE_METADATA in pairs:
        mark_outage(error)
    if code is not None and _ORB_CODE.fullmatch(code) and (kind is not by_status or kind_of(code) is None):
        error.orb_code = code  # more exact than the class if this process has not imported the peer's class
    return error


def _both(raised: type[OrbitError], by_status: type[RpcError]) -> type[RpcError]:
    """Return an error class that derives from both `raised` and `by_status`, so that callers can catch either.

    Return just `by_status` if `raised` adds nothing, or if `raised` is a NetworkError: such an error concerns one of
    the peer's own connections, not our connection to the peer.

    Args:
        raised: the class of the error that the peer has raised.
        by_status: the class that stands for the call's gRPC status.
    """
    if issubclass(raised, RpcError | NetworkError) or issubclass(by_status, raised):
        return by_status
    both = _COMBINED.get((raised, by_status))
    if both is None:
        # Some classes take other arguments, but the peer sent only a message.
        members = {"__init__": OrbitError.__init__, "__str__": OrbitError.__str__, "__module__": raised.__module__}
        members["_is_bug"] = False  # it is the peer's answer
        members["_is_combined"] = True
        members["__reduce__"] = lambda error: (_blank, (raised, by_status, error.args), vars(error))
        both = _COMBINED[raised, by_status] = type(raised.__name__, (raised, by_status), members)
    return both


def _blank(raised: type[OrbitError], by_status: type[RpcError], args: tuple[object, ...]) -> RpcError:
    """Recreate an error during unpickling. pickle cannot import the error's class, which `_both` makes at run time."""
    error = _both(raised, by_status)("")
    error.args = args
    return error


def told_to_caller(error: OrbitError) -> tuple[tuple[str, Value], ...]:
    """Return the trailing metadata from which a client can raise an error of the same class as `error`.

    It has the `orb_code` that identifies the class, and the error's class-specific attributes (`particulars`). It
    also has `retryable`, if that differs from the class's default.
    """
    kind = kind_of(error.orb_code)
    if kind is None or kind is OrbitError or issubclass(kind, RpcError):
        return ()
    told = (CODE_METADATA, error.orb_code), *error.particulars
    if error.retryable is kind.retryable:
        return told
    return *told, (RETRYABLE_METADATA, str(error.retryable).lower())


class StatusReply(NamedTuple):
    """What a server sends for a finished call: grpc-status, grpc-message, status details, trailing metadata."""

    status: Status
    message: str
    details: tuple[object, ...] = ()
    metadata: tuple[tuple[str, Value], ...] = ()
