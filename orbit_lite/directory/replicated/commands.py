"""The commands of the replicated directory, and its replies.

They travel through the log as canonical JSON: equal values give equal bytes, and other forms of the same value are
refused. Only `Tick` carries time.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from json.encoder import encode_basestring as _quoted
from typing import Any, Final, TypeAlias, TypeVar

from orbit_lite.actors.model.references import reference_from_json, reference_to_json
from orbit_lite.directory.documents import (
    LONGEST_LEASE_MS,
    SHORTEST_LEASE_MS,
    dump,
    info_from_json,
    info_to_json,
    integer,
    text,
)
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import (
    AddressableReference,
    NodeId,
    NodeInfo,
)
from orbit_lite.model.json import parse_json

#: Most time that one Tick adds to the cluster's clock, even after the leader was suspended.
LONGEST_TICK_MS: Final = 2_000


_V = TypeVar("_V")


# ---------------------------------------------------------------- commands


@dataclass(frozen=True, slots=True)
class Tick:
    """The command that advances the cluster's clock, by which leases expire.

    Attributes:
        term: the Raft term of the leader that has written the command.
        elapsed_ms: the milliseconds that have passed since that leader's last `Tick`.
    """

    term: int
    elapsed_ms: int


@dataclass(frozen=True, slots=True)
class Register:
    """The command with which a node describes itself and gets a lease.

    Sending the command again before the lease ends renews the lease.

    Attributes:
        info: the node's description. Its field `lease` is always None.
        incarnation: a number that grows with each start of the node, and each time the node loses its lease.
        revision: a number that grows whenever `info` changes.
        lease_ms: the length of the lease, in milliseconds.
    """

    info: NodeInfo
    incarnation: int
    revision: int
    lease_ms: int


@dataclass(frozen=True, slots=True)
class Place:
    """The command that places an actor on a node, unless the actor is already placed on some node."""

    reference: AddressableReference
    node_id: NodeId


@dataclass(frozen=True, slots=True)
class Release:
    """The command with which a node gives up an actor, so that the actor can be placed anew.

    It takes effect only if the actor is still placed on that node with the same `epoch` (its fencing token).
    """

    reference: AddressableReference
    node_id: NodeId
    epoch: int


Command: TypeAlias = Tick | Register | Place | Release


# ---------------------------------------------------------------- replies


class Refusal(enum.Enum):
    """The reason why the replicated directory has refused a command."""

    MALFORMED = "malformed"
    """The command could not be read."""

    STALE = "stale"
    """The same incarnation has sent something newer."""

    SUPERSEDED = "superseded"
    """A later incarnation of the node is registered: another process uses this id."""

    FULL = "full"
    """The directory is at its limit of nodes or actors."""

    INELIGIBLE = "ineligible"
    """The node cannot take the actor: not registered, not ACTIVE, not of the type, or full."""


@dataclass(frozen=True, slots=True)
class Ticked:
    """The reply to `Tick`: the new time of the cluster's clock."""

    now_ms: int


@dataclass(frozen=True, slots=True)
class Registered:
    """The reply to `Register`: the node's lease lasts until the cluster's clock reaches `expires_ms`."""

    expires_ms: int


@dataclass(frozen=True, slots=True)
class ActorPlacement:
    """The node on which an actor lives.

    Attributes:
        epoch: grows with each placement, and is the fencing token for writes in the actor's name.
    """

    node_id: NodeId
    epoch: int


@dataclass(frozen=True, slots=True)
class Released:
    """The reply to `Release`, the command with which a node gives up an actor.

    Attributes:
        was_held: whether the actor was still placed on that node with the command's epoch. If not, nothing has changed.
    """

    was_held: bool


@dataclass(frozen=True, slots=True)
class Refused:
    reason: Refusal
    message: str


Reply: TypeAlias = Ticked | Registered | ActorPlacement | Released | Refused


# ---------------------------------------------------------------- JSON


def encode_command(command: Command) -> bytes:
    """Return the command as JSON."""
    match command:
        case Tick(term, elapsed_ms):
            return dump({"op": "tick", "term": term, "elapsed_ms": elapsed_ms})
        case Register():
            return dump({"op": "register", **register_to_json(command)})
        case Place(reference, node_id):
            return f'{{"actor":{_written(reference)},"node":{_quoted(str(node_id))},"op":"place"}}'.encode()
        case Release(reference, node_id, epoch):
            actor, node = _written(reference), _quoted(str(node_id))
            return f'{{"actor":{actor},"epoch":{epoch},"node":{node},"op":"release"}}'.encode()


def _written(reference: AddressableReference) -> str:
    """Return an actor's reference as canonical JSON.

    This is a faster equivalent of `dump`, which takes several times as long. Speed matters here, because every member
    encodes the commands of all actors in the cluster.
    """
    parts = [_quoted(part) if isinstance(part, str) else f"{part:d}" for part in reference_to_json(reference)]
    return f"[{','.join(parts)}]"


def decode_command(data: bytes) -> Command:
    """Parse what `encode_command` returned. Raises ParseError for anything else."""
    return _decode(data, _command, encode_command)


def _command(document: Any) -> Command:
    match document["op"]:
        case "tick":
            return Tick(integer(document, "term"), integer(document, "elapsed_ms"))
        case "register":
            return register_from_json(document)
        case "place":
            return Place(reference_from_json(document["actor"]), NodeId.parse(text(document, "node")))
        case "release":
            reference = reference_from_json(document["actor"])
            return Release(reference, NodeId.parse(text(document, "node")), integer(document, "epoch"))
        case other:
            raise ParseError(f"op {quote(repr(other))} is not known")


def encode_reply(reply: Reply) -> bytes:
    """Return the reply as JSON."""
    match reply:
        case Ticked(now_ms):
            return dump({"now_ms": now_ms})
        case Registered(expires_ms):
            return dump({"registered": expires_ms})
        case ActorPlacement(node_id, epoch):
            return f'{{"epoch":{epoch},"node":{_quoted(str(node_id))}}}'.encode()
        case Released(was_held):
            return dump({"released": was_held})
        case Refused(reason, message):
            return dump({"refused": reason.value, "message": message})


def decode_reply(data: bytes) -> Reply:
    """Parse what `encode_reply` returned. Raises ParseError for anything else."""
    return _decode(data, _reply, encode_reply)


def _reply(document: Any) -> Reply:
    if "now_ms" in document:
        return Ticked(integer(document, "now_ms"))
    if "registered" in document:
        return Registered(integer(document, "registered"))
    if "epoch" in document:
        return ActorPlacement(NodeId.parse(text(document, "node")), integer(document, "epoch"))
    if "released" in document:
        return Released(document["released"] is True)
    return Refused(Refusal(document["refused"]), text(document, "message"))


def _decode(data: bytes, read: Callable[[Any], _V], write: Callable[[_V], bytes]) -> _V:
    try:
        value = read(parse_json(data))
        if write(value) == data:
            return value
    except ParseError:
        raise
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise ParseError(f"directory: {quote(repr(data))} cannot be read: {error!r}") from error
    raise ParseError(f"directory: {quote(repr(data))} is not in canonical form")


# ---------------------------------------------------------------- the model's values


def register_to_json(register: Register) -> dict[str, Any]:
    """Return a `Register` command as a dict for JSON."""
    return {
        **info_to_json(register.info),
        "incarnation": register.incarnation,
        "revision": register.revision,
        "lease_ms": register.lease_ms,
    }


def register_from_json(document: Mapping[str, Any]) -> Register:
    """Parse a registration. Raises ParseError, or another error for a document of another shape."""
    return Register(
        info_from_json(document),
        integer(document, "incarnation"),
        integer(document, "revision"),
        integer(document, "lease_ms", SHORTEST_LEASE_MS, LONGEST_LEASE_MS),
    )
