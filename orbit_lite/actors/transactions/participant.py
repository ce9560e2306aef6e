"""Runs a transaction's calls on an actor, and reports the actor's lock and tentative change to the coordinator."""

from __future__ import annotations

from functools import partial

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls import serving
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.model.json_values import render_json
from orbit_lite.actors.transactions.locks import Locks
from orbit_lite.actors.turns.writers import Turn
from orbit_lite.errors import OrbitError
from orbit_lite.model.participation import Held, Tentative, TransactionContext
from orbit_lite.model.records import Change


async def take_part(cell: Cell, locks: Locks, call: ActorCall) -> Tentative:
    """Run a transaction's call on an actor, which stays locked until `Cell.unlock`.

    Return the result together with the actor's lock and uncommitted change.
    """
    try:
        return await serving.run(cell, call, partial(_tentative, cell, locks))
    except OrbitError as error:
        if cell.mailbox.holder == call.transaction:
            error.details = (*error.details, _held(cell, locks, 0))
        raise


def _tentative(cell: Cell, locks: Locks, result: object, name: str) -> Tentative:
    text = render_json(result, name)
    has_changed = cell.durable is not None and cell.durable.take_news()
    return Tentative.of(text, _held(cell, locks, cell.calls + 1 if has_changed else 0))


def _held(cell: Cell, locks: Locks, turn: int, change: Change | None = None) -> Held:
    """Build the report that tells a transaction's coordinator of its lock on an actor, and of its uncommitted change.

    Args:
        cell: the locked actor.
        locks: the locks of this node.
        turn: a sequence number. Of several reports about one actor, the coordinator keeps that with the highest number.
            It is 0 if the call has not returned, or has not changed the actor.
        change: the change to report. By default it is taken from the actor.
    """
    holder = cell.mailbox.holder
    if change is None and cell.durable is not None:
        change = cell.durable.tentative(has_returned=turn > 0)
    return Held(cell.shared.node_id, 0 if holder is None else locks.number(holder), change, turn)


def lock_for(cell: Cell, locks: Locks, transaction: TransactionContext) -> Held:
    """Lock an actor for a transaction that the actor's own running method has begun.

    Return the report that tells the transaction's coordinator of the lock.
    """
    if cell.durable is not None:
        cell.durable.turns.commits.check_alive()
    cell.mailbox.lock(transaction)
    locks.add(cell, transaction)
    return _held(cell, locks, 0)


def propose(cell: Cell, locks: Locks, turn: Turn, *, is_commit: bool) -> Held:
    """Return an actor's part in the commit of a transaction that the actor's own running method has begun.

    That part is the transaction's lock on the actor, and the changes that the method has made so far.
    """
    change = None if cell.durable is None else cell.durable.propose(turn, is_commit=is_commit)
    return _held(cell, locks, cell.calls + 1, change)
