"""Make a status say the right thing about whether its call has run.

A caller concludes that from three things: the status, the class that `orbit-code` names, and `orbit-executed`. A NO
also names its method, since a gateway may copy the trailers of its own call into its answer.

A server of 0.14.0 or older gives MAYBE for UNAUTHENTICATED and PERMISSION_DENIED. Its other NOs count.
"""

from __future__ import annotations

from orbit_lite.errors import Executed, Status
from orbit_lite.rpc.wire.errors import CODE_METADATA, EXECUTED_METADATA, StatusReply, rpc_error
from orbit_lite.rpc.wire.metadata import Metadata

#: The path of the method that has not run. It has a name of its own, since earlier releases accept only a plain "no".
REFUSED_METADATA = "orbit-refused"
#: The names of the metadata from which a caller concludes whether its call has run.
NAMES = CODE_METADATA, EXECUTED_METADATA, REFUSED_METADATA
#: Handlers send these statuses after their work, too. So only metadata can say that such a call has not run.
_DENIALS = Status.PERMISSION_DENIED, Status.UNAUTHENTICATED


def is_proven(status: Status, trailers: Metadata, path: str) -> bool:
    """Return whether the caller of the method `path` may believe a status that says NO."""
    refused = trailers.get(REFUSED_METADATA)
    if isinstance(refused, str):
        return refused.split("/")[-2:] == path.split("/")[-2:]  # a proxy may change a prefix
    return status not in _DENIALS or EXECUTED_METADATA in trailers


def refusing(reply: StatusReply, path: str) -> StatusReply:
    """Return the reply with metadata that says that the method `path` has not run."""
    reply = saying(reply, Executed.NO)
    return reply._replace(metadata=(*reply.metadata, (REFUSED_METADATA, path)))


def concluded(reply: StatusReply) -> Executed:
    """Return the `executed` that a caller of any release may conclude from the reply."""
    if reply.status is Status.OK:
        return Executed.YES
    return rpc_error(reply.status, "", metadata=reply.metadata).executed


def without_yes(reply: StatusReply) -> StatusReply:
    """Return the reply of a failed call, with metadata that says MAYBE if a caller would otherwise conclude YES."""
    return saying(reply, Executed.MAYBE) if concluded(reply) is Executed.YES else reply


def saying(reply: StatusReply, executed: Executed) -> StatusReply:
    """Return the reply with metadata that says `executed`.

    The error's class is left out if it would overrule that metadata, as `NotLeader` does in every release.
    """
    others = [pair for pair in reply.metadata if pair[0] not in (EXECUTED_METADATA, REFUSED_METADATA)]
    reply = reply._replace(metadata=((EXECUTED_METADATA, executed.value), *others))
    if concluded(reply) is executed:
        return reply
    return reply._replace(metadata=tuple(pair for pair in reply.metadata if pair[0] != CODE_METADATA))
