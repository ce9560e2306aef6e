"""The call that runs an actor's operations of a two-phase commit, and leaves it in a prepared state."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from orbit_lite._values.methods import Method, refusal
from orbit_lite.errors import InvocationFailed, Status
from orbit_lite.model import Json
from orbit_lite.model.messages import PREPARE

__all__ = ["prepare_method"]


def prepare_method(owner: str, methods: Mapping[str, Method]) -> Method:
    """Return the method behind PREPARE. It takes the transaction's name and a list of [method, data]."""

    async def prepare(instance: Any, transaction: str, operations: Sequence[tuple[str, Json]]) -> None:
        turns = instance.context.recorder
        [turn], state = turns.running, turns.state
        turn.prepares = transaction
        for name, data in operations:
            if (method := methods.get(name)) is None or method.gives_many:
                raise refusal(name, owner, "no such method takes part in transactions", Status.UNIMPLEMENTED)
            before = state.try_savepoint() if method.is_read_only else None
            await method.function(instance, *method.take(_arguments(method, data)))
            if method.is_read_only and state.try_savepoint() != before:
                raise InvocationFailed.because("a read-only method has changed the state")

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
