"""Convert what nodes and clients tell each other about transactions (orbit.lite.Transactions, TransactionPeer)."""

from __future__ import annotations

from functools import lru_cache

from orbit_lite.converters.actors import read_call, with_attempt, with_forwards, write_call
from orbit_lite.converters.nodes import NodeIdConverter, node_id_in
from orbit_lite.converters.presence import (
    build,
    domain,
    each,
    fields,
    flag,
    octets,
    optional,
    required,
    text,
    uint64,
)
from orbit_lite.converters.records import actor_from_text, actor_to_text, change_from_proto, change_to_proto
from orbit_lite.model import (
    Change,
    Held,
    InvocationRequest,
    Outcome,
    Tentative,
    Trail,
    TransactionContext,
    Wait,
)
from orbit_lite.model._limits import LONGEST_ID
from orbit_proto.orbit import lite

__all__ = [
    "MAX_ID",
    "HeldConverter",
    "OutcomeConverter",
    "TrailConverter",
    "TransactedCallConverter",
    "TransactedResultConverter",
    "TransactionContextConverter",
]

#: Most characters of a transaction's id.
MAX_ID = LONGEST_ID


class TransactionContextConverter:
    """TransactionContext ⇄ lite.TransactionContext."""

    @staticmethod
    @lru_cache(1_000)
    def to_proto(value: TransactionContext) -> lite.TransactionContext:
        """Return the message, which all calls of an attempt share: do not write to it."""
        return build(
            lite.TransactionContext,
            since=value.since,
            id=value.id,
            begun=value.begun,
            coordinator=NodeIdConverter.to_text(value.coordinator),
            number=value.number,
        )

    @staticmethod
    def from_proto(proto: lite.TransactionContext) -> TransactionContext:
        state = fields(proto)
        return TransactionContext(
            uint64(state, "since"),
            text(state, "id", MAX_ID),
            uint64(state, "begun"),
            node_id_in(state, "coordinator"),
            uint64(state, "number"),
        )


class TransactedCallConverter:
    """InvocationRequest with a transaction, and how often it was passed on ⇄ TransactedCall."""

    @staticmethod
    def to_proto(value: InvocationRequest, forwards: int = 0) -> lite.TransactedCall:
        if value.transaction is None:
            raise ValueError("the call belongs to no transaction")
        call = write_call(value.reference, value.method, value.arguments, value.call_id)
        return build(
            lite.TransactedCall,
            transaction=TransactionContextConverter.to_proto(value.transaction),
            call=with_forwards(with_attempt(call, value.attempt) if value.attempt else call, forwards),
            reads_rows=True,
        )

    @staticmethod
    def from_proto(proto: lite.TransactedCall) -> tuple[InvocationRequest, int]:
        state = fields(proto)
        call, forwards = read_call(octets(state, "call"))
        transaction = required(state, "transaction", TransactionContextConverter.from_proto)
        request = InvocationRequest(
            call.reference,
            call.method,
            call.arguments,
            transaction=transaction,
            call_id=call.call_id,
            attempt=call.attempt,
        )  # `replace` takes ten times as long
        return request, forwards


class HeldConverter:
    """Held ⇄ lite.Held."""

    @staticmethod
    def to_proto(value: Held) -> lite.Held:
        change = value.change
        return build(
            lite.Held,
            home=NodeIdConverter.to_text(value.home),
            lock=value.lock,
            change=None if change is None else change_to_proto(change, actor_to_text(change.actor)),
            turn=value.turn,
            flaw=value.flaw,
        )

    @staticmethod
    def from_proto(proto: lite.Held) -> Held:
        state = fields(proto)
        change = optional(state, "change", _change)
        return Held(
            node_id_in(state, "home"), uint64(state, "lock"), change, uint64(state, "turn"), text(state, "flaw")
        )


def _change(proto: lite.RecordChange) -> Change:
    return domain("actor", change_from_proto, proto)


class TransactedResultConverter:
    """Tentative ⇄ TransactedResult with `held`; plain text ⇄ one without."""

    @staticmethod
    def to_proto(value: str) -> lite.TransactedResult:
        held = HeldConverter.to_proto(value.held) if isinstance(value, Tentative) else None
        return build(lite.TransactedResult, value=str.__str__(value), held=held)

    @staticmethod
    def from_proto(proto: lite.TransactedResult) -> str:
        state = fields(proto)
        held = optional(state, "held", HeldConverter.from_proto)
        return text(state, "value") if held is None else Tentative.of(text(state, "value"), held)


class TrailConverter:
    """Trail ⇄ WaitTrail."""

    @staticmethod
    def to_proto(value: Trail) -> lite.WaitTrail:
        return build(
            lite.WaitTrail, goal=actor_to_text(value.goal), waits=[_wait_to_proto(wait) for wait in value.waits]
        )

    @staticmethod
    def from_proto(proto: lite.WaitTrail) -> Trail:
        state = fields(proto)
        return Trail(domain("goal", actor_from_text, text(state, "goal")), each(state, "waits", _wait))


def _wait_to_proto(value: Wait) -> lite.ActorWait:
    transaction = value.transaction
    return build(
        lite.ActorWait,
        actor=actor_to_text(value.actor),
        since=value.since,
        node_id=NodeIdConverter.to_text(value.node_id),
        number=value.number,
        transaction=None if transaction is None else TransactionContextConverter.to_proto(transaction),
    )


def _wait(proto: lite.ActorWait) -> Wait:
    state = fields(proto)
    return Wait(
        domain("actor", actor_from_text, text(state, "actor")),
        proto.since,
        node_id_in(state, "node_id"),
        uint64(state, "number"),
        optional(state, "transaction", TransactionContextConverter.from_proto),
    )


class OutcomeConverter:
    """Outcome ⇄ TransactionOutcome."""

    @staticmethod
    def to_proto(value: Outcome) -> lite.TransactionOutcome:
        return build(lite.TransactionOutcome, is_committed=value.is_committed, result=value.result)

    @staticmethod
    def from_proto(proto: lite.TransactionOutcome) -> Outcome:
        state = fields(proto)
        return Outcome(flag(state, "is_committed"), text(state, "result"))
