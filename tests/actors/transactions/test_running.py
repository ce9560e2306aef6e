"""How often a transaction's function runs, and what its caller learns."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest

from orbit_lite.actors.reference import ActorAccess
from orbit_lite.actors.transactions.running import run_transaction
from orbit_lite.errors import ConnectError, InvocationFailed, TransactionAborted, TransactionInDoubt
from orbit_lite.model import AddressableReference, Json, Outcome

pytestmark = pytest.mark.quick


class Attempt:
    """An attempt that can always commit, or be undone. Implements Run."""

    owner: object = None
    since = 1
    afterwards = ()

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        raise NotImplementedError

    def spoil(self, flaw: str) -> None:
        raise NotImplementedError

    async def commit(self, result: str) -> Outcome:
        return Outcome(is_committed=True, result=result)

    async def roll_back(self) -> None:
        """Do nothing: there is nothing to undo."""

    async def abandon(self) -> None:
        """Do nothing."""


async def begin(_: int | None) -> Attempt:
    return Attempt()


async def test_a_coroutine_is_refused_because_it_cannot_run_again() -> None:
    async def transfer(cents: int) -> None:
        raise NotImplementedError

    coroutine: Any = transfer(5)
    with closing(coroutine), pytest.raises(TypeError, match="takes a function and its arguments"):
        await ActorAccess().transact(coroutine)


async def test_the_function_runs_again_when_a_node_it_needs_has_died() -> None:
    errors: list[Exception] = [ConnectError("node-2 is away"), ConnectError("node-2 is away")]

    async def transfer() -> str:
        if errors:
            raise errors.pop()
        return "done"

    assert await run_transaction(begin, transfer, (), timeout=30.0) == "done"
    assert not errors


async def test_the_caller_learns_which_node_was_away_all_the_time() -> None:
    async def transfer() -> None:
        raise ConnectError("node-2 is away")

    with pytest.raises(TransactionAborted, match="node-2 is away"):
        await run_transaction(begin, transfer, (), timeout=0.01)


async def test_a_refusal_ends_the_transaction_at_once() -> None:
    runs = 0

    async def transfer() -> None:
        nonlocal runs
        runs += 1
        raise InvocationFailed.because("insufficient funds")

    with pytest.raises(InvocationFailed):
        await run_transaction(begin, transfer, (), timeout=30.0)
    assert runs == 1


async def refuse() -> str:
    raise InvocationFailed.because("insufficient funds")


async def test_an_error_that_follows_from_an_earlier_run_of_the_same_id_does_not_reach_the_caller() -> None:
    async def settle() -> Outcome:
        return Outcome(is_committed=True, result='"done"')

    assert await run_transaction(begin, refuse, (), settle=settle, timeout=30.0) == "done"


async def test_an_error_leaves_once_no_earlier_run_of_the_same_id_can_commit() -> None:
    settled = []

    async def settle() -> Outcome:
        settled.append(1)
        return Outcome(is_committed=False)

    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await run_transaction(begin, refuse, (), settle=settle, timeout=30.0)
    assert settled


async def test_nobody_says_that_nothing_has_changed_while_an_earlier_run_is_in_doubt() -> None:
    async def settle() -> Outcome:
        raise ConnectError("the cluster is away")

    with pytest.raises(TransactionInDoubt, match=r"InvocationFailed.*the cluster is away"):
        await run_transaction(begin, refuse, (), settle=settle, timeout=30.0)
