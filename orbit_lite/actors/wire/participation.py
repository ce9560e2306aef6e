"""Convert the transaction messages of nodes and clients (orbit.lite.Transactions, TransactionPeer)."""

from __future__ import annotations

import struct
from binascii import crc32

from orbit_lite.actors.model.limits import LONGEST_ID, extent_of
from orbit_lite.actors.wire.calls import _field, read_call, with_attempt, with_forwards, write_call
from orbit_lite.actors.wire.records import (
    END,
    UNREADABLE,
    UNWRITABLE,
    carry_change,
    change_from_proto,
    change_to_proto,
    pack_change,
    pack_texts,
)
from orbit_lite.codec.wire import varint
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import Form
from orbit_lite.converters.presence import domain, fields, octets, required, text
from orbit_lite.errors import ParseError, SerializationError
from orbit_lite.model import InvocationRequest, NodeId, Outcome
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.participation import Held, Tentative, Trail, TransactionContext, Wait
from orbit_lite.model.records import Extent
from orbit_proto.orbit import lite

#: Most characters of a transaction's id.
MAX_ID = LONGEST_ID

#: The head of a packed `Held`: lock, turn, and the numbers of the change's `Extent`. After the head come three texts
#: (home, flaw and the extent's problem), the change if there is one, and a checksum. The checksum is needed because the
#: coordinator copies the change into the log unread, and no member could apply a damaged change.
_HELD = struct.Struct("<5Q?")
#: The value of the fields `fixed_client` and `fixed_since`.
_FIXED = struct.Struct("<Q")
_CHANGE = Form(
    lambda change: change_to_proto(change, actor_to_text(change.actor)),
    lambda proto: domain("actor", change_from_proto, proto),
)


class TransactionContextConverter(Converter[TransactionContext, lite.TransactionContext]):
    """Converts between TransactionContext and the protobuf type lite.TransactionContext."""

    id = Field(longest=MAX_ID)

    @classmethod
    def to_proto(cls, value: TransactionContext) -> lite.TransactionContext:
        return lite.TransactionContext(value.since, value.id, value.begun, str(value.coordinator), value.number)


class TransactedCallConverter:
    """Converts an actor call within a transaction to and from the message TransactedCall.

    The message also says how often nodes have forwarded the call (`forwards`).
    """

    @staticmethod
    def to_proto(value: InvocationRequest, forwards: int = 0) -> lite.TransactedCall:
        if value.transaction is None:
            raise ValueError("the call belongs to no transaction")
        call = write_call(value.reference, value.method, value.arguments, value.call_id)
        return lite.TransactedCall(
            transaction=TransactionContextConverter.to_proto(value.transaction),
            call=with_forwards(with_attempt(call, value.attempt) if value.attempt else call, forwards),
            reads_packed=True,  # release 0.15.0 looks for it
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


class ClientRequests:
    """Encodes the transaction requests that a client sends to one node, directly as bytes.

    Args:
        client: the number by which the node knows this client, from its AttendResponse.
    """

    def __init__(self, client: int) -> None:
        self._in_call = b"\x51" + _FIXED.pack(client)
        self._in_commit = b"\x21" + _FIXED.pack(client)

    def call(self, call: bytes, number: int) -> bytes:
        """Return an encoded TransactedCall: an actor call within a transaction that has already begun.

        Args:
            call: the encoded InvokeRequest, from `write_call`.
            number: the number that this client has given to the current attempt at running the transaction.
        """
        return b"\x12%b%b\x20%b%b" % (varint(len(call)), call, varint(number), self._in_call)

    def first_call(self, call: bytes, number: int, id: str, since: int) -> bytes:
        """Return an encoded TransactedCall that begins an attempt at running a transaction, and makes its first call.

        Args:
            call: the encoded InvokeRequest, from `write_call`.
            number: the number that this client has given to the attempt.
            id: the transaction's id.
            since: when the transaction's first attempt began, in milliseconds since 1970.
        """
        beginning = _field(b"\x2a", id), self._in_call, b"\x59", _FIXED.pack(since)
        return b"\x12%b%b\x20%b%b%b%b%b" % (varint(len(call)), call, varint(number), *beginning)

    def commit(self, number: int, result: str) -> bytes:
        """Return the encoded CommitRequest that asks the node to commit a transaction.

        Args:
            number: the number that this client has given to the current attempt at running the transaction.
            result: the return value of the transaction's function, as JSON.
        """
        return b"\x10%b%b%b" % (varint(number), _field(b"\x1a", result), self._in_commit)


class HeldConverter(Converter[Held, lite.Held]):
    """Converts a transaction's lock and uncommitted change at one actor (`Held`) to and from lite.Held."""

    change = Field(form=_CHANGE)


class TransactedResultConverter:
    """Converts the JSON result of a call within a transaction to and from the message TransactedResult.

    The result is a plain str, or an instance of the subclass `Tentative`. A `Tentative` also describes the lock that
    the transaction holds on the actor, and the actor's uncommitted change. Both are converted too.
    """

    @staticmethod
    def to_proto(value: str) -> lite.TransactedResult:
        if isinstance(value, Tentative):
            return lite.TransactedResult(str.__str__(value), packed_held=_pack_held(value.held))
        return lite.TransactedResult(value)

    @staticmethod
    def from_proto(proto: lite.TransactedResult) -> str:
        if proto.packed_held:
            return Tentative.of(proto.value, domain("packed_held", _unpack_held, proto.packed_held))
        return text(fields(proto), "value")


def _pack_held(held: Held) -> bytes:
    change = held.change
    try:
        *extent, problem = Extent() if change is None else extent_of(change)
        packed = b"" if change is None else pack_change(change, actor_to_text(change.actor))
        data = _HELD.pack(held.lock, held.turn, *extent) + pack_texts((str(held.home), held.flaw, problem)) + packed
    except UNWRITABLE as error:
        raise SerializationError(f"what a transaction has changed cannot be sent: {error}") from error
    return data + crc32(data).to_bytes(4)


def _unpack_held(data: bytes) -> Held:
    if crc32(data[:-4]).to_bytes(4) != data[-4:]:
        raise ParseError("cannot be read: its checksum is not that of its content")
    try:
        lock, turn, calls, rows, size, has_rows = _HELD.unpack_from(data)
        home, flaw, problem, packed = data[_HELD.size : -4].split(END, 3)
        change = carry_change(packed, Extent(calls, rows, size, has_rows, problem.decode())) if packed else None
        return Held(NodeId.parse(home.decode()), lock, change, turn, flaw.decode())
    except UNREADABLE as error:
        raise ParseError(f"cannot be read: {error!r}") from error


class TrailConverter(Converter[Trail, lite.WaitTrail]):
    """Converts the chain of waiting calls that the deadlock detector follows (`Trail`) to and from a WaitTrail."""


class _WaitConverter(Converter[Wait, lite.ActorWait]):
    """Converts one waiting call in the deadlock detector's chain (`Wait`) to and from an ActorWait."""


class OutcomeConverter(Converter[Outcome, lite.TransactionOutcome], unused=["begun"]):
    """Converts between Outcome and the protobuf type TransactionOutcome."""
