"""What a participant of a transaction does with each order of its coordinator: two-phase commit with presumed abort.

`DUTIES` is the whole protocol. A participant logs that it takes part before it prepares anything, so that a crash
leaves nothing behind that nobody remembers. Only the node that logged this may vote. It votes YES once the changes
would survive a crash, and from then on only the coordinator decides. Finished transactions are remembered, so an order
that arrives late or twice changes nothing.
"""

from __future__ import annotations

import enum
from hashlib import blake2b

from orbit_lite.model import AddressableReference


class BranchState(enum.Enum):
    """What the log says about one participant of one transaction."""

    UNKNOWN = "it was never asked"
    HELD = "it takes part, and may have voted YES"
    COMMITTED = "it has committed"
    ABORTED = "it has aborted, or voted NO"
    FORGOTTEN = "it ended so long ago that nobody knows how"


class Order(enum.Enum):
    """What a coordinator tells a participant of a two-phase commit to do."""

    PREPARE = "prepare"
    REFUSE = "its resource cannot prepare"
    COMMIT = "commit"
    ABORT = "abort"


class Duty(enum.Enum):
    """One step that a participant of a two-phase commit takes to carry out its coordinator's order."""

    HOLD = "write down that it takes part"
    PREPARE = "let the resource prepare"
    COMMIT = "let the resource commit"
    ABORT = "let the resource abort"
    CLOSE_COMMITTED = "write down that it has committed"
    CLOSE_ABORTED = "write down that it has aborted"
    VOTE_YES = "vote YES"
    VOTE_AGAIN = "vote YES if this node has done so before"
    VOTE_NO = "vote NO"
    ACKNOWLEDGE = "say that the order was carried out"
    OBJECT = "say that the order cannot be carried out"


_S, _O, _D = BranchState, Order, Duty

#: The sequence of duties for each state and order.
DUTIES: dict[tuple[BranchState, Order], tuple[Duty, ...]] = {
    (_S.UNKNOWN, _O.PREPARE): (_D.HOLD, _D.PREPARE, _D.VOTE_YES),
    (_S.UNKNOWN, _O.REFUSE): (_D.CLOSE_ABORTED, _D.VOTE_NO),
    (_S.UNKNOWN, _O.COMMIT): (_D.OBJECT,),  # it never voted YES
    (_S.UNKNOWN, _O.ABORT): (_D.CLOSE_ABORTED, _D.ACKNOWLEDGE),  # so a late PREPARE finds the transaction ended
    (_S.HELD, _O.PREPARE): (_D.VOTE_AGAIN,),
    (_S.HELD, _O.REFUSE): (_D.ABORT, _D.CLOSE_ABORTED, _D.VOTE_NO),
    (_S.HELD, _O.COMMIT): (_D.COMMIT, _D.CLOSE_COMMITTED, _D.ACKNOWLEDGE),
    (_S.HELD, _O.ABORT): (_D.ABORT, _D.CLOSE_ABORTED, _D.ACKNOWLEDGE),
    (_S.COMMITTED, _O.PREPARE): (_D.VOTE_YES,),
    (_S.COMMITTED, _O.COMMIT): (_D.ACKNOWLEDGE,),
    (_S.COMMITTED, _O.ABORT): (_D.OBJECT,),
    (_S.ABORTED, _O.PREPARE): (_D.VOTE_NO,),
    (_S.ABORTED, _O.COMMIT): (_D.OBJECT,),
    (_S.ABORTED, _O.ABORT): (_D.ACKNOWLEDGE,),
    (_S.FORGOTTEN, _O.PREPARE): (_D.VOTE_NO,),
    (_S.FORGOTTEN, _O.COMMIT): (_D.ACKNOWLEDGE,),
    (_S.FORGOTTEN, _O.ABORT): (_D.ACKNOWLEDGE,),
}


def branch_name(transaction: str, participant: AddressableReference) -> str:
    """Return the unique name under which a resource knows one participant's part of a transaction.

    Args:
        transaction: The transaction's id.
    """
    parts = repr((transaction, participant.addressable_type, str(participant.key)))
    return f"orbit-{blake2b(parts.encode(), digest_size=16).hexdigest()}"
