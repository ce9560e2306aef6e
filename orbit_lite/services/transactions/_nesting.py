"""Sends the beginning or end of a nested transaction to its coordinator. Both clients and nodes use it."""

from __future__ import annotations

from orbit_lite.converters.participation import OutcomeConverter
from orbit_lite.errors import OrbitError, Status, TransactionAborted
from orbit_lite.model import Outcome
from orbit_proto.orbit import lite


async def ask_to_nest(stub: lite.TransactionsStub, request: lite.NestRequest) -> Outcome:
    """Tell the coordinator of a transaction that a nested transaction begins or ends in it. Raises OrbitError."""
    try:
        return OutcomeConverter.from_proto(await stub.nest(request))
    except OrbitError as error:
        if error.code is not Status.UNIMPLEMENTED:
            raise
        problem = "a nested transaction with an id needs a newer release on all members"
        raise TransactionAborted(problem, retryable=False) from error
