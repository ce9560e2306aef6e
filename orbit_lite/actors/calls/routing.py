"""The decision about a call that reached this node: run it here, forward it, or refuse it.

Two nodes may disagree on the members for a moment, and each may think that the other hosts the actor. So a request is
forwarded at most `MAX_FORWARDS` times; the count travels with it.
"""

from __future__ import annotations

from typing import NamedTuple

from orbit_lite.actors.values.methods import refusal
from orbit_lite.errors import AddressableNotFound, CommitRefused, InvocationFailed, Status
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.shards import node_of

#: How often a request may be forwarded, not counting a last hop between two shards of a node.
MAX_FORWARDS = 3


def refuse_repeat(reference: AddressableReference, method: str) -> InvocationFailed:
    """Return the error that refuses a retried call (`Attempt.IF_DURABLE`) to a stateless actor.

    Such an actor cannot tell whether an earlier attempt has run.
    """
    reason = "an earlier attempt may have run, and the actor keeps no state that would tell"
    return refusal(method, reference.addressable_type, reason, Status.FAILED_PRECONDITION)


def refuse_key(reference: AddressableReference, method: str, *, is_in_transaction: bool = False) -> InvocationFailed:
    """Return the error that refuses a call because the call may not have an idempotency key.

    A call may not have such a key if its actor has no `state`, or if the call is part of a transaction.
    """
    reason = "an idempotency key needs an actor with a `state`, beside which its answer is saved"
    if is_in_transaction:
        reason = "a call in a transaction takes no idempotency key: give the key to the transaction, as its id"
    return refusal(method, reference.addressable_type, reason, Status.FAILED_PRECONDITION)


class Moved(CommitRefused):
    """Raised in a waiting call when its actor leaves this node.

    Callers never see this error, because the node catches it and routes the call again.
    """


class Forward(NamedTuple):
    """The decision to forward a call to another node.

    Attributes:
        node_id: the node that gets the call.
        attempts: how often the call was forwarded, this time included.
    """

    node_id: NodeId
    attempts: int


def route(
    reference: AddressableReference, home: NodeId | None, *, self_id: NodeId, is_hosted: bool, attempts: int
) -> Forward | None:
    """Return where to forward a call, or None if it runs on this node.

    Args:
        reference: the called actor.
        home: the node to which the actor is assigned, as far as this node knows.
        self_id: this node.
        is_hosted: whether this node knows the actor's type.
        attempts: how often the request was forwarded before. This number comes from another node, and cannot be
            trusted. A negative number counts as 0.

    Raises:
        AddressableNotFound: the actor is assigned to no node, or it is assigned to this node but its type is unknown
            here. The error is also raised, and is then retryable, if the request has already been forwarded
            `MAX_FORWARDS` times.
    """
    if home == self_id and is_hosted:
        return None
    attempts = max(0, attempts)
    if home is None or home == self_id:
        raise AddressableNotFound(str(reference))
    if attempts >= MAX_FORWARDS + (node_of(home) == node_of(self_id)):
        raise AddressableNotFound(str(reference), retryable=True)  # nodes disagree temporarily
    return Forward(home, attempts + 1)
