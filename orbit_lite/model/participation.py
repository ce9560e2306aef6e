"""The transaction data that calls and replies carry, and the views and decisions of operators."""

from __future__ import annotations

from dataclasses import dataclass, replace

from orbit_lite.errors import quote
from orbit_lite.model.identifiers import AddressableReference, NodeId
from orbit_lite.model.records import Change

__all__ = ["Held", "Resolution", "Tentative", "Trail", "TransactionContext", "TransactionView", "Wait"]


#: Begins the id of a transaction whose methods must run once, such as that in which a workflow's step calls an actor.
#: It does not yield to older transactions, but only in a cycle of its own kind.
PROTECTED = "~step "


@dataclass(slots=True)  # see `InvocationRequest`
class TransactionContext:
    """One attempt to run a transaction, as the calls of the attempt carry it.

    since: when the first attempt began, Unix time in milliseconds. id: the transaction's. begun: as in ChangeSet.
    coordinator: the node through which all its calls go. number: distinguishes one coordinator's attempts.
    """

    since: int
    id: str
    begun: int
    coordinator: NodeId
    number: int

    def __hash__(self) -> int:
        return self.number

    @property
    def age(self) -> tuple[int, str]:
        """The rank among transactions that want the same actor: the smallest is the oldest, and goes first."""
        return self.since, self.id


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class Held:
    """What an attempt holds at one actor.

    home: the node that has locked the actor. lock: the number of the attempt's locks there; a new one shows that the
    locks were lost in between. change: the attempt's changes so far; None: the actor keeps no record. turn: counts the
    attempt's calls there, because replies may overtake each other; 0: a call that failed, and so left the actor as it
    was. flaw: why the transaction must not commit, even if its function catches the call's error.
    """

    home: NodeId
    lock: int = 0
    change: Change | None = None
    turn: int = 0
    flaw: str = ""


class HeldOutside(Held):
    """What an attempt holds at an actor of another cluster. Its `change` must not enter this cluster's log."""

    __slots__ = ()


def outside_problem(actor: AddressableReference, node_id: NodeId) -> str:
    """Return why an actor of a partner or of Orbit-RS cannot commit with this cluster, and what to do."""
    return (
        f"{quote(str(actor))} lives on {node_id}, outside this cluster, so its method can be neither a "
        "step nor a call in a transaction. Give the step a function that makes the call (to another orbit-lite "
        "cluster with an OrbitClient), or use `enlist` in a transaction"
    )


class Tentative(str):
    """The result of a call in a transaction, as JSON text, with what the transaction holds at the actor."""

    __slots__ = ("held",)

    held: Held

    @classmethod
    def of(cls, text: str, held: Held) -> Tentative:
        """Return the text with `held`."""
        tentative = cls(text)
        tentative.held = held
        return tentative


@dataclass(frozen=True, slots=True)
class Wait:
    """A call that waits for an actor. since: Unix time. node_id, number: identify it uniquely.

    transaction: the one to which it belongs, or None.
    """

    actor: AddressableReference
    since: float
    node_id: NodeId
    number: int
    transaction: TransactionContext | None = None


@dataclass(frozen=True, slots=True)
class Trail:
    """Calls that wait for each other, in order. goal: the actor where the search began; the cycle ends there."""

    goal: AddressableReference
    waits: tuple[Wait, ...] = ()

    def __str__(self) -> str:
        return " → ".join(quote(str(actor)) for actor in (self.goal, *(wait.actor for wait in self.waits)))


@dataclass(frozen=True, slots=True)
class Resolution:
    """An operator has decided how a transaction ends. id: the transaction's. at: Unix time in milliseconds."""

    id: str
    is_commit: bool
    operator: str
    reason: str
    at: int


@dataclass(frozen=True, slots=True)
class TransactionView:
    """A transaction as operators see it.

    state: empty if only its coordinator knows. since: when it began, Unix time in milliseconds. actors: the known
    participants. waiting: calls that wait for them. is_in_doubt: actors of this cluster wait for an external
    coordinator's decision. resolution: what an operator has decided.
    """

    id: str
    state: str
    coordinator: str = ""
    since: int = 0
    actors: tuple[AddressableReference, ...] = ()
    waiting: int = 0
    is_in_doubt: bool = False
    resolution: Resolution | None = None

    @classmethod
    def of(
        cls, attempt: TransactionContext, state: str, actors: tuple[AddressableReference, ...], waiting: int = 0
    ) -> TransactionView:
        """Return the view of an attempt that this cluster coordinates."""
        return cls(attempt.id, state, str(attempt.coordinator), attempt.since, actors, waiting)

    @property
    def is_open(self) -> bool:
        """Whether it has not ended."""
        return self.state not in ("committed", "aborted")

    def joined(self, other: TransactionView) -> TransactionView:
        """Merge this view with another node's view of the same transaction."""
        return replace(
            self,
            state=self.state or other.state,
            actors=tuple(dict.fromkeys((*self.actors, *other.actors))),
            waiting=self.waiting + other.waiting,
        )
