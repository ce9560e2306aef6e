"""What a workflow's code can wait for: a step, a child, a slot of a queue, a signal or a time.

The code makes a request, the replay finds its saved row, and the replay's owner does its work if there is no outcome.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.values.forms import Form
from orbit_lite.actors.workflows.handle import Target
from orbit_lite.actors.workflows.replay.tasks.branches import Branch
from orbit_lite.errors import InternalError, quote
from orbit_lite.model import AddressableReference

#: The `target` of a timer that ends something else, as that of `asyncio.timeout` does. Rows save it.
LIMIT: Final = "limit"


class Place(enum.StrEnum):
    """How a step runs: whether it occupies a turn of its run's actor, and whether it is a transaction."""

    OUTSIDE = "beside the actor; a later turn saves its result"
    TURN = "in a turn, which saves its result"
    TRANSACTION = "in a turn, as a transaction that saves its result"
    CALL = "beside the actor, as a transaction whose last call saves its result"


@dataclass(slots=True)
class Step:
    """The function call that a step makes, with the step's options for retries and timeouts."""

    place: Place
    #: Makes one attempt.
    call: Callable[[], Any]
    is_async: bool
    retries: int
    #: Seconds before the first retry.
    backoff: float
    #: Seconds for each attempt, if the workflow has given a limit.
    timeout: float | None
    retry_if: Callable[[Any], object] | None
    #: The actor that it calls, at `Place.CALL`.
    callee: AddressableReference | None = None
    #: The function that the workflow has given, if any.
    function: object = None
    #: Why it must not run, if its return annotation cannot be resolved. Its run then pauses, unless it has an outcome.
    problem: str = ""


@dataclass(frozen=True, slots=True)
class Child:
    """The child run that a step starts and waits for: a workflow and its arguments."""

    target: Target
    #: The child's arguments, as JSON.
    arguments: str


@dataclass(slots=True)
class QueuedCall:
    """A workflow's call of another workflow of its actor, which must wait for a slot in a queue; see `queued_calls`."""

    #: Whether the code is still inside the call.
    is_open: bool = True
    #: The row that holds the call's place in the queue, once the execution has read or written it.
    claim: RunRow | None = None


@dataclass(eq=False, slots=True)
class Request:
    """Something that a workflow's code waits for: a step, a child run, a slot of a queue, a signal or a timer.

    The fields without a comment here mean the same as in `StepRow`, the saved form of a request.
    """

    kind: StepKind
    name: str
    count: int
    #: Gives the code its outcome.
    future: asyncio.Future[Any]
    began: int
    #: The branch that has made it.
    maker: Branch
    #: The branch that awaits it.
    waiter: Branch
    #: Its number among the requests of its maker.
    serial: int

    # What was asked.

    digest: str = ""
    values: str = ""
    data: str = ""
    given_data: str = ""
    program: str = ""
    target: str = ""
    launches: str = ""
    hint: str = ""
    due: int = 0
    #: None for a wait, a sleep and a patch. `step`, `child` and `queued_call` return it with its type.
    work: Step | Child | QueuedCall | None = None
    #: The function that the code has given for a step or a child.
    function: Callable[..., Any] | None = None
    #: Converts the result to and from JSON.
    form: Form | None = None

    # Where it was asked.

    task: str = ""
    branch: str = ""
    anchor: int = 0
    after: int = 0
    uuids: Mapping[str, list[int]] = field(default_factory=dict)
    #: How many calls of `asyncio.wait_for` surround it, if the run has rows of release 0.2.0.
    depth: int = 0
    #: The variables of the code that awaits it, if it has work.
    context: Context | None = None

    # What has become of it.

    #: The saved row, while that has neither a result nor an error.
    row: StepRow | None = None
    #: Whether the replay has the outcome, even if the code has not received it yet.
    has_outcome: bool = False
    #: The callback of its future, until it has an outcome.
    on_end: Callable[[object], None] | None = None
    #: The time of the outcome that has made the code cancel this request.
    cancelled_at: int = 0

    # The replay's owner sets these.

    #: The row that the execution has yet to put in the place of `row`.
    outcome: StepRow | None = None
    #: The name of the signal that ends a wait, a child or a slot.
    signal: str = ""
    #: The exception of its last attempt, if that ran in this execution.
    cause: BaseException | None = None
    #: Whether an attempt in this execution has read the `step_key()`.
    has_read_key: bool = False

    def __str__(self) -> str:
        return named(self.kind, self.name, self.count)

    @property
    def step(self) -> Step:
        """The function call that this request makes. Raises InternalError unless the request is a step."""
        if type(self.work) is not Step:
            raise InternalError(f"the {self} is no step")
        return self.work

    @property
    def child(self) -> Child:
        """The child run that this request starts. Raises InternalError unless the request is for a child."""
        if type(self.work) is not Child:
            raise InternalError(f"the {self} is no child")
        return self.work

    @property
    def queued_call(self) -> QueuedCall:
        """The queued call for which this request wants a slot. Raises InternalError for any other kind of request."""
        if type(self.work) is not QueuedCall:
            raise InternalError(f"the {self} is no slot")
        return self.work

    @property
    def result_name(self) -> str:
        """The words for this request's result in error messages."""
        return f"the result of the {named(self.kind, self.name, self.count)}"

    def note_key_read(self) -> None:
        """Record that an attempt at this step has read its `step_key()`."""
        self.has_read_key = True

    def identify(self, row: StepRow) -> None:
        """Copy into `row` the fields by which a later replay matches this request with the row.

        They describe what the code has requested, in which task, and after which outcome.
        """
        row.values = self.values
        row.data = self.data
        row.given_data = self.given_data
        row.program = self.program
        row.target = self.target
        row.launches = self.launches
        row.hint = self.hint
        row.task = self.task
        row.branch = self.branch
        row.anchor = self.anchor
        row.after = self.after
        if self.uuids:
            row.uuids = self.uuids


#: The kind, the name and the count of a request or of its row. No two requests of a run have the same.
RequestId = tuple[StepKind, str, int]
id_of: Final[Callable[[Request | StepRow], RequestId]] = attrgetter("kind", "name", "count")


@lru_cache(256)
def named(kind: StepKind, name: str, count: int) -> str:
    """Return the words for a request in error messages, such as "step 'charge' (use 2)"."""
    text = f"{kind} {quote(name)!r}"
    return f"{text} (use {count})" if count > 1 else text
