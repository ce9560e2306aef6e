"""How a durable actor takes part in a transaction whose coordinator is outside the cluster.

All operations run as one call, `PREPARE`. It commits a record that holds two states: the one before and the one after.
Nobody can begin a life of the actor on such a record, so the actor waits for the outcome, even on another node after a
crash. Then one of the two states becomes the record.
"""

from __future__ import annotations

import copy
import json
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from orbit_lite.errors import InvocationFailed, Status, StorageError
from orbit_lite.model import Json
from orbit_lite.model.messages import PREPARE
from orbit_lite.values._methods import Method, refusal

__all__ = ["PREPARE", "HeldState", "Prepared", "committed_state", "held_state", "prepare_method"]

#: Prefix of a held actor's record. Neither JSON nor a protobuf message begins with it.
_MARK: Final = b"\x00"


@dataclass(frozen=True, slots=True)
class HeldState:
    """transaction: the name under which the actor is held. before, after: its state without and with the operations."""

    transaction: str
    before: bytes
    after: bytes

    def to_bytes(self) -> bytes:
        """Return the record; `held_state` reads it."""
        parts = [self.transaction, b64encode(self.before).decode(), b64encode(self.after).decode()]
        return _MARK + json.dumps(parts).encode()


@dataclass(frozen=True, slots=True)
class Prepared:
    """What `PREPARE` leaves as the actor's state. It is written as a HeldState."""

    transaction: str
    state: object


def held_state(record: bytes | None) -> HeldState | None:
    """Return what a record holds for a transaction; None for the record of an actor that is free."""
    if record is None or not record.startswith(_MARK):
        return None
    try:
        transaction, before, after = json.loads(record[len(_MARK) :])
        return HeldState(transaction, b64decode(before, validate=True), b64decode(after, validate=True))
    except (ValueError, TypeError) as error:
        raise StorageError(f"the record of an actor that a transaction holds is damaged: {error}") from error


def committed_state(record: bytes) -> bytes:
    """Return the state in a record, without the operations of a transaction that has prepared the actor."""
    return record if (held := held_state(record)) is None else held.before


def prepare_method(owner: str, methods: Mapping[str, Method]) -> Method:
    """Return the method behind PREPARE. It takes the transaction's name and a list of [method, data]."""

    async def prepare(instance: Any, transaction: str, operations: Sequence[tuple[str, Json]]) -> None:
        for name, data in operations:
            if (method := methods.get(name)) is None or method.gives_many:
                raise refusal(name, owner, "no such method takes part in transactions", Status.UNIMPLEMENTED)
            before = copy.deepcopy(instance.state) if method.is_read_only else None
            await method.function(instance, *method.take(_arguments(method, data)))
            if method.is_read_only and instance.state != before:
                raise InvocationFailed.because("a read-only method has changed the state")
        instance.state = Prepared(transaction, instance.state)

    return Method(owner, PREPARE, prepare, "transaction, operations", 2, 2)


def _arguments(method: Method, data: Json) -> Sequence[Json]:
    """Return the arguments for an operation's data: a list has them in order, an object by name."""
    if data is None:
        return ()
    if isinstance(data, list):
        return data
    if not isinstance(data, dict):
        return (data,)
    given = dict(data)
    arguments = []
    for name, _ in method.takes:
        if name not in given:
            break
        arguments.append(given.pop(name))
    if given:
        reason = f"takes ({method.parameters}), got {', '.join(sorted(data))}"
        raise refusal(method.name, method.owner, reason, Status.INVALID_ARGUMENT)
    return arguments
