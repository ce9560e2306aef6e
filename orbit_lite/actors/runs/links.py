"""The parts of a row that name something else: a parent, a child, a place in a queue, a call.

Each is saved and sent as a JSON array of its fields, so the order of the fields is part of the format.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypedDict

from orbit_lite.errors import quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text

#: Ends the `method` of a slot request, and follows its run's uid in its id; see `workflows.execution.claims`.
CLAIM: Final = "$slot"


class Parent(NamedTuple):
    """Identifies the run that waits for a child run.

    Attributes:
        actor: the parent's actor, as text.
        run: the parent's id.
        signal: the name of the signal that tells the parent that the child has ended.
    """

    actor: str
    run: str
    signal: str


class Placement(TypedDict, total=False):
    """The launch options that say when a run may start, and where it stands in its queue.

    Attributes:
        queue_key: the group, such as a customer, to which the queue's per-key limits apply.
        priority: runs with a higher priority start first.
        within: the id of the parent run's slot request, if it has one. A run makes a slot request when it directly
            calls a workflow that has a queue. This field is set if the parent has started this run from inside such a
            call.
        after: the seconds from the run's creation until it may start.
        at: the time from which the run may start, in Unix milliseconds.
        rerun: if an ended run has the same id, start a new run in its place.
        origin: the `RunRow.origin` of a launch that waits for the end of a running job.
    """

    queue_key: str
    priority: int
    within: str
    after: float
    at: int
    rerun: bool
    origin: str


class ChildRun(NamedTuple):
    """Identifies a run that a step of another run, its parent, has started.

    Attributes:
        actor: the child's actor, as text.
        signal: the name of the signal that tells the parent that the child has ended.
        key: if the child was started with an idempotency key, the call id that `keyed_id` has made from that key.
    """

    actor: str
    method: str
    id: str
    signal: str
    key: str
    placement: Placement | None = None

    def __str__(self) -> str:
        if self.is_claim:
            return f"the call of `{self.method.removesuffix(CLAIM)}`"
        return f"the child run {quote(self.id, 100)!r} of {quote(str(self.reference))}.{self.method}"

    @property
    def is_claim(self) -> bool:
        """Whether this entry is a slot request instead of a real child run.

        A run makes a slot request when it directly calls a workflow that has a queue. The request waits for a slot of
        that queue on behalf of the call.
        """
        return self.method.endswith(CLAIM)

    @property
    def reference(self) -> AddressableReference:
        """The child's actor."""
        return actor_from_text(self.actor)

    @property
    def call_name(self) -> str:
        """The name of the call that the parent run schedules in order to start, stop or retry this child run."""
        return f"child {self.id[-32:]}"


class Ticket(NamedTuple):
    """A run's entry in a queue. A run gets a new ticket each time it enters a queue.

    Attributes:
        queue: the queue's name.
        id: hex digits that give the time of entry, a serial number and the run's unique id (uid). It is empty while the
            run executes its cleanup code without a slot.
        actor: the run's actor, as text.
        run: the run's id.
        key: the run's `queue_key`.
        priority: tickets with a higher priority get slots first.
        lender: the uid of another run whose slot this run may share. Normally that is this run's nearest ancestor in
            the same queue. The queue saves its own copy of the ticket, and that copy may instead name another run that
            awaits this run.
        is_new: the run has never begun.
    """

    queue: str
    id: str
    actor: str
    run: str
    key: str
    priority: int
    lender: str
    is_new: bool

    @property
    def since(self) -> int:
        """The time at which the run entered the queue, in Unix milliseconds."""
        return int(self.id[:12], 16)

    @property
    def uid(self) -> str:
        """The unique id of the ticket's run. Unlike the run's ordinary id, it is never reused for another run."""
        return self.id[-16:]

    def is_same_stay(self, other: Ticket) -> bool:
        """Return whether two tickets are copies of the same ticket: they have the same id, queue and actor.

        Copies may differ in `lender`, the run whose slot the ticket's run may share.
        """
        return self.id == other.id and self.queue == other.queue and self.actor == other.actor

    def is_for(self, queue: str | None, actor: str) -> bool:
        """Return whether the ticket names this queue and this actor.

        A saved ticket can be out of date: a deploy may have given the run's workflow another queue, or an operator may
        have renamed the run's actor.
        """
        return self.queue == queue and self.actor == actor


class MadeCall(NamedTuple):
    """An actor call that a workflow step has made during a failed attempt, with the call's result.

    Attributes:
        callee: the called actor and method.
        digest: a hash of the call's arguments, from `call_digest`.
        result: the call's result, as JSON text.
    """

    callee: str
    digest: str
    result: str
