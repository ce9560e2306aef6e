"""The messages of an actor stream: envelope, target, and one of six contents."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final, TypeAlias

from orbit_lite.errors import PLATFORM, ParseError
from orbit_lite.model.identifiers import AddressableReference, NodeId
from orbit_lite.model.participation import TransactionContext
from orbit_lite.model.records import is_scheduled

#: A JSON value as the standard library's json module reads it.
Json: TypeAlias = "dict[str, Json] | list[Json] | str | int | float | bool | None"

#: A JSON value as text, or as that text in UTF-8. Nodes forward it unparsed.
JsonText: TypeAlias = str | bytes

#: The name on the wire of the call that prepares an actor for a two-phase commit. No method of a class has it.
PREPARE: Final = "$prepare"
#: The method name that stands for a subscription to an actor's events, for example in the rules for callers.
EVENTS_METHOD: Final = "$events"
#: The name on the wire of the calls by which nodes drive the workflows of an actor.
WORKFLOW: Final = "$workflow"

_INT64 = 1 << 63


class InvocationReason(enum.Enum):
    """Why an invocation reaches a node: the caller sent it, or a node that does not host the actor forwarded it."""

    INVOCATION = 0
    REROUTED = 1


class Attempt(enum.IntEnum):
    """Says whether a request may repeat a call that has already run, as after a lost reply.

    A durable actor recognises a repeated call by its id, and applies it only once. Other actors cannot recognise it.
    """

    FIRST = 0
    """None has run."""
    AGAIN = 1
    """One may have run. An actor that is not durable runs the call again."""
    IF_DURABLE = 2
    """One may have run. An actor that is not durable refuses the call."""
    KEYED = 3
    """The id comes from an idempotency key, so another caller's may have run. Older nodes refuse the number."""


@dataclass(frozen=True, slots=True)
class Unicast:
    """The destination of a message that is addressed to a single node.

    Attributes:
        target: the id of that node. It is None in an answer to a peer that did not identify itself.
    """

    target: NodeId | None = None


@dataclass(frozen=True, slots=True)
class RoutedUnicast:
    """The target of a message that travels through the nodes of `path` to the last of them."""

    path: tuple[NodeId, ...]


Target: TypeAlias = Unicast | RoutedUnicast


@dataclass(frozen=True, slots=True)
class ErrorContent:
    """The content of a message which reports that a whole stream of actor calls has failed, and not just one call."""

    description: str


@dataclass(frozen=True, slots=True)
class InfoRequest:
    """Asks the peer for its node id."""


@dataclass(frozen=True, slots=True)
class InfoResponse:
    """The answer to InfoRequest."""

    node_id: NodeId


@dataclass(slots=True, unsafe_hash=True)  # a frozen one would take three times as long to create
class InvocationRequest:
    """A request to call a method of an actor. Instances are never mutated.

    Attributes:
        arguments: a JSON array. Its items are plain values, or objects with the keys "value" and "type_name".
        transaction: the transaction to which the call belongs, if any. Such a call returns a `Tentative`: its result
            together with the actor's lock and uncommitted change.
        call_id: an id that is the same in all attempts of the call. Empty for a call that is never retried.
    """

    reference: AddressableReference
    method: str
    arguments: JsonText = "[]"
    reason: InvocationReason = InvocationReason.INVOCATION
    transaction: TransactionContext | None = None
    call_id: str = ""
    attempt: Attempt = Attempt.FIRST


def is_internal(request: InvocationRequest) -> bool:
    """Return whether the request is of a kind that only nodes may send, and clients may not.

    The internal kinds are:

    - scheduled calls, and any call that an actor makes while it runs a scheduled call;
    - the prepare requests of a two-phase commit;
    - the calls that control workflows.
    """
    return is_scheduled(request.call_id) or request.method in (PREPARE, WORKFLOW)


@dataclass(frozen=True, slots=True)
class InvocationResponse:
    """The answer to a successful invocation: the method's result, as JSON."""

    value: JsonText


@dataclass(frozen=True, slots=True)
class InvocationError:
    """The answer to an invocation that has failed.

    Attributes:
        description: the error, as text.
        platform: the software that has written the error: "orbit-lite", or "orbit-server" for Orbit-RS.
    """

    description: str
    platform: str = PLATFORM


Content: TypeAlias = (
    ErrorContent | InfoRequest | InfoResponse | InvocationRequest | InvocationResponse | InvocationError
)


@dataclass(frozen=True, slots=True)
class Message:
    """One message of Orbit-RS's actor stream.

    Attributes:
        message_id: a 64-bit number that is unique among the requests of one stream. An answer repeats its request's id,
            because answers may come in any order.
        source: the sending node, or None if the peer did not name it. Orbit-RS clients name no source.
        target: a `Unicast` or `RoutedUnicast` that names the receiving node, or None if the peer sent no target.
        attempts: how often the message was forwarded.
    """

    message_id: int
    content: Content
    source: NodeId | None = None
    target: Target | None = None
    attempts: int = 0

    def __post_init__(self) -> None:
        for name, number in (("message_id", self.message_id), ("attempts", self.attempts)):
            if not -_INT64 <= number < _INT64:
                raise ParseError(f"{name} {number}: out of range of int64")
