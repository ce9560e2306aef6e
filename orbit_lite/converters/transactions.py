"""Convert two-phase commit: identifiers, operations, votes, states and the seven messages (orbit.transactions).

Node ids and actors travel as text, which loses the kind of an actor's key. So functions that read an actor take
`key_kinds`, which returns the kind of key for each actor type (`orbit_lite.converters.keys`).

Values that decide a transaction's outcome are never assumed: a missing vote, state or transaction id is an error. A
success that carries an error is refused too, and so is a YES with a reason. YES is proto3's zero value, so a NO that
lacks its type would look like a YES.
"""

from __future__ import annotations

import dataclasses
from functools import cache, partial
from typing import Any, Final

from orbit_lite._base.kinds import check_kind
from orbit_lite.converters.derived import Converter, Custom, Field, Pairing, write_items
from orbit_lite.converters.forms import Form
from orbit_lite.converters.json_text import dump_json, load_json
from orbit_lite.converters.keys import KeyKinds, ReferenceTextConverter, always_string
from orbit_lite.converters.presence import Fields, build, each, fields, inside, one_of, optional_text, text
from orbit_lite.errors import ConversionError
from orbit_lite.model import (
    Abort,
    Acknowledge,
    AddressableReference,
    Commit,
    Prepare,
    QueryStatus,
    StatusResponse,
    TransactionId,
    TransactionMessage,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    VoteType,
)
from orbit_proto.orbit import transactions as wire


class TransactionIdConverter(Converter[TransactionId, wire.TransactionIdProto], checked="id"):
    """Converts between TransactionId and the protobuf type TransactionIdProto.

    `created_at` is sent in Unix milliseconds. 0 means the epoch, not "unset".
    """

    coordinator = Field("coordinator_node")


class TransactionTargetConverter:
    """Converts between AddressableReference and the protobuf type Target, one recipient of a broadcast."""

    @staticmethod
    def to_proto(value: AddressableReference) -> wire.Target:
        actor_type, actor_key = ReferenceTextConverter.to_text(value)
        return build(wire.Target, actor_type=actor_type, actor_key=actor_key)

    @staticmethod
    def from_proto(proto: wire.Target, key_kinds: KeyKinds = always_string) -> AddressableReference:
        try:
            return reference_in(fields(proto), "actor", key_kinds)
        except KeyError:
            check_kind("proto", proto, wire.Target)
            raise


def reference_in(state: Fields, prefix: str, key_kinds: KeyKinds) -> AddressableReference:
    """Build an actor's reference from two string fields of a message, `{prefix}_type` and `{prefix}_key`."""
    type_field, key_field = f"{prefix}_type", f"{prefix}_key"
    return ReferenceTextConverter.from_text(
        text(state, type_field), text(state, key_field), key_kinds, type_field=type_field, key_field=key_field
    )


class TransactionOperationConverter:
    """Converts between TransactionOperation and the protobuf type TransactionOperationProto.

    The fields `operation_data` and `compensation_data` hold JSON text. Orbit-RS sends an empty string there if it has
    failed to serialize the data. So an empty string raises ConversionError, and is not read as JSON's null.
    """

    @staticmethod
    def to_proto(value: TransactionOperation) -> wire.TransactionOperationProto:
        try:
            actor_type, actor_key = ReferenceTextConverter.to_text(value.target_actor)
            undo = value.compensation_data
            return build(
                wire.TransactionOperationProto,
                operation_id=value.operation_id,
                target_actor_type=actor_type,
                target_actor_key=actor_key,
                operation_type=value.operation_type,
                operation_data=dump_json("operation_data", value.operation_data),
                compensation_data=None if undo is None else dump_json("compensation_data", undo),
            )
        except AttributeError:
            check_kind("value", value, TransactionOperation)
            raise

    @staticmethod
    def from_proto(proto: wire.TransactionOperationProto, key_kinds: KeyKinds = always_string) -> TransactionOperation:
        try:
            state = fields(proto)
            undo = optional_text(state, "compensation_data")
            return TransactionOperation(
                text(state, "operation_id"),
                reference_in(state, "target_actor", key_kinds),
                text(state, "operation_type"),
                load_json("operation_data", text(state, "operation_data")),
                None if undo is None else load_json("compensation_data", undo),
            )
        except KeyError:
            check_kind("proto", proto, wire.TransactionOperationProto)
            raise


class TransactionVoteConverter(Converter[TransactionVote, wire.TransactionVoteProto]):
    """Converts between TransactionVote and the protobuf type TransactionVoteProto."""

    type = Field("vote_type")

    @classmethod
    def to_proto(cls, value: TransactionVote) -> wire.TransactionVoteProto:
        proto = super().to_proto(value)
        _check_vote(value)
        return proto

    @classmethod
    def from_proto(cls, proto: wire.TransactionVoteProto) -> TransactionVote:
        vote = super().from_proto(proto)
        _check_vote(vote)
        return vote


def _check_vote(vote: TransactionVote) -> None:
    if vote.type is VoteType.YES and vote.reason:
        raise ConversionError("vote_type", "contradictory: YES with a reason, or NO without its type")


class TransactionStateConverter(Converter[TransactionState, wire.TransactionStateProto]):
    """Converts between TransactionState and the protobuf type TransactionStateProto."""

    type = Field("state_type")


class TransactionMessageConverter:
    """Converts between TransactionMessage and the protobuf type TransactionMessageProto. An unset oneof is an error."""

    @staticmethod
    def to_proto(value: TransactionMessage) -> wire.TransactionMessageProto:
        try:
            return build(wire.TransactionMessageProto, **{value.kind: inside(value.kind, _write, value)})
        except AttributeError:
            check_kind("value", value, "a TransactionMessage", "kind")
            raise

    @staticmethod
    def from_proto(proto: wire.TransactionMessageProto, key_kinds: KeyKinds = always_string) -> TransactionMessage:
        try:
            return one_of(
                fields(proto), "message_type", {kind.kind: partial(_read, kind, key_kinds) for kind in _MESSAGES}
            )
        except KeyError:
            check_kind("proto", proto, wire.TransactionMessageProto)
            raise


def _write(value: TransactionMessage) -> object:
    """Convert a transaction message to its member of the oneof in TransactionMessageProto, such as PrepareMessage."""
    _check_acknowledgement(value)
    kind = next(kind for kind in _MESSAGES if isinstance(value, kind))
    return _pairing(kind).write(value)


def _read(kind: type, key_kinds: KeyKinds, proto: object) -> TransactionMessage:
    value: TransactionMessage = _pairing(kind).read(proto, {"key_kinds": key_kinds})
    _check_acknowledgement(value)
    return value


def _check_acknowledgement(value: TransactionMessage) -> None:
    if isinstance(value, Acknowledge) and value.success and value.error:
        raise ConversionError("error", "contradictory: an error in an acknowledgement of success")


def _milliseconds(timeout: float) -> int:
    # Round a small limit up to 1 ms: 0 on the wire means no limit.
    return max(1, round(timeout * 1000)) if timeout else 0


_MESSAGES: Final[dict[Any, type]] = {
    Prepare: wire.PrepareMessage,
    Vote: wire.VoteMessage,
    Commit: wire.CommitMessage,
    Abort: wire.AbortMessage,
    Acknowledge: wire.AckMessage,
    QueryStatus: wire.QueryStatusMessage,
    StatusResponse: wire.StatusResponseMessage,
}
#: The rules for the fields that do not convert by name and type alone. They apply in all seven messages.
_RULES: Final[dict[str, Field | Custom]] = {
    "operations": Custom(
        ["operations"],
        lambda operations: [write_items("operations", TransactionOperationConverter.to_proto, operations)],
        lambda state: each(
            state, "operations", partial(TransactionOperationConverter.from_proto, key_kinds=state["key_kinds"])
        ),
    ),
    "participant": Custom(
        ["participant_type", "participant_key"],
        ReferenceTextConverter.to_text,
        lambda state: reference_in(state, "participant", state["key_kinds"]),
    ),
    "timeout": Field("timeout_ms", Form(_milliseconds, lambda milliseconds: milliseconds / 1000)),
}


@cache
def _pairing(kind: Any) -> Pairing:
    rules = {field.name: _RULES.get(field.name, Field()) for field in dataclasses.fields(kind)}
    return Pairing(kind, _MESSAGES[kind], rules, checked="timeout_ms")
