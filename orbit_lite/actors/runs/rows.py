"""What is saved of a run, of each of its steps, and of a signal. Times are Unix milliseconds.

The names of the fields are saved too; see `encoding`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha256
from itertools import compress
from json.encoder import encode_basestring_ascii
from operator import attrgetter
from typing import Any, ClassVar, Final, NotRequired, TypedDict

from orbit_lite.actors.runs.encoding import VERSION, Row
from orbit_lite.actors.runs.links import CLAIM, ChildRun, MadeCall, Parent, Placement, Ticket
from orbit_lite.actors.runs.states import (
    ENDED,
    OUTCOMES,
    RUN_TRANSITIONS,
    RunEvent,
    RunState,
    StepKind,
    StepState,
)
from orbit_lite.actors.store.answers import without_holder
from orbit_lite.actors.values.changes.stamps import INPUT
from orbit_lite.actors.values.forms import Form
from orbit_lite.model import Identity

#: The maximum number of names in `RunRow.waits`. If the list is full, the run may wait for other signals, too.
MAX_WAITS: Final = 100
#: Begins the names of the library's own signals. Users' names have no NUL.
INTERNAL: Final = "\0"
#: The name of the signal that cancels a run.
CANCEL: Final = "\0cancel"
#: Begins the name of the signal that tells of a child's end.
CHILD: Final = "\0child "

_WORK: Final = (StepKind.STEP, StepKind.CHILD)


class RunView(TypedDict):
    """The part of a run's row that is sent to callers. The fields mean the same as in `RunRow`.

    Attributes:
        is_spreading: the caller has asked to cancel or terminate the run, and that request is saved. But it has not yet
            reached all of the run's child runs and their descendants.
    """

    id: str
    status: str
    result: str
    raised: str
    problem: str
    stamp: NotRequired[str]
    is_spreading: NotRequired[bool]


class Retry(StrEnum):
    """How a failed workflow run is retried: only if it has not run its cleanup code (CHECKED), or anyway (FORCED)."""

    #: Only if it has not cleaned up after its failure.
    CHECKED = "retry"
    FORCED = "force"


class KeyUse(StrEnum):
    """A flag on an unfinished step, which says that the step's idempotency key may already have been used.

    That key is the value of `step_key()`.
    """

    #: An attempt has read it, or has called an actor on another node, which may have read it.
    READ = "read"
    #: Since then, `resume` has let the step keep it for other arguments.
    KEPT = "kept"


@dataclass(slots=True)
class RunRow(Row):
    """The saved row of one workflow run. It is written when the run's status changes, not for each step."""

    TEXTS = ("arguments", "result")
    ADDED = frozenset(
        {
            *("ticket", "has_claims", "within", "placement"),
            *("followers", "children", "look", "failed_at", "has_timed_out", "retried", "deploy"),
            *("was_warned", "assumed", "warned_steps", "disputed", "accepted", "blocked_by", "unfit"),
            *("key", "stamps", "stamp", "launcher", "defaults", "has_order", "default_stamps"),
            *("keeps_order", "records_launch", "origin", "launch_digests", "sees_unknown_fields"),
        }
    )
    PARSERS: ClassVar = {
        "status": RunState,
        "ticket": Ticket._make,
        "parent": Parent._make,
        "followers": lambda parents: [Parent(*fields) for fields in parents],
        "children": lambda children: [ChildRun(*fields) for fields in children],
    }

    id: str
    method: str
    #: 16 hex digits. They differ from those of an expired run with the same id.
    uid: str
    arguments: str
    #: Only `advance` changes it.
    status: RunState = RunState.RUNNING
    created: int = 0
    #: When the run was created, or has last started over.
    began: int = 0
    ended: int = 0
    #: The number of its first step since `began`.
    first: int = 0
    #: The next position of the actor's inbox when the run was created. Earlier signals do not reach it.
    since: int = 0
    #: When a delayed or waiting run goes on by itself, or an ended run expires; 0: never.
    due: int = 0
    #: The names of the signals that a waiting run would take.
    waits: list[str] = field(default_factory=list)
    result: str = ""
    #: For people: why the run is paused, is delayed, or has not completed. See `problems`.
    problem: str = ""
    #: Its exception, as in InvocationFailed.
    raised: str = ""
    parent: Parent | None = None
    #: How often in a row the run was lost with its node, while `lost_at` was the number of its next step.
    losses: int = 0
    lost_at: int = 0
    #: The `keyed_id` of the call that has started the run, if that had an idempotency key.
    key: str = ""
    #: Further parents, whose children have the same key.
    followers: list[Parent] = field(default_factory=list)
    #: The first children that a waiting run waits for.
    children: list[ChildRun] = field(default_factory=list)
    #: When a waiting run next reads the rows of all its children; 0: no check is planned.
    look: int = 0
    #: For a failed run, 1 + the replay position after which its code has only cleaned up; 0: unknown.
    failed_at: int = 0
    #: When the run was last retried.
    retried: int = 0
    #: A time limit has caused its failure.
    has_timed_out: bool = False
    #: The URI of the identity that has launched the run or its first ancestor; empty: unknown.
    launcher: str = ""
    #: The `Form.stamp` of each argument, and that of the result.
    stamps: list[str] = field(default_factory=list)
    stamp: str = ""
    #: The arguments that its caller has left out.
    defaults: dict[str, Any] = field(default_factory=dict)
    #: The `Form.stamp` of each default that is no plain JSON. Releases up to 0.11.0 drop them when they write the row.
    default_stamps: dict[str, str] = field(default_factory=dict)
    #: `asyncio.wait` gives its code sets that keep their order.
    has_order: bool = False
    #: A step that a deploy adds before saved steps pauses it. Releases up to 0.14.0 run such a step late.
    keeps_order: bool = False
    #: Its code gets the unknown fields of messages. Release 0.16.0 drops them, and all replays must get the same.
    sees_unknown_fields: bool = False
    #: Its launch has set `origin`, which releases up to 0.14.0 do not.
    records_launch: bool = False
    #: Digests of the work that has launched it under a chosen id, and of that work's attempt; see `repeated_launches`.
    origin: str = ""
    #: See `launch_digests`. Empty while `arguments` are those of the launch.
    launch_digests: dict[str, str] = field(default_factory=dict)
    #: It has paused once, because the Python on which it began is unknown.
    was_warned: bool = False
    #: Its last ticket for a queue.
    ticket: Ticket | None = None
    #: The `queue_key` and the `priority` of a delayed run, which has no ticket yet.
    placement: Placement | None = None
    has_claims: bool = False
    #: If the parent has started the run inside a call of a queued workflow, the id of that call's row (slot request).
    within: str = ""
    #: The stamp to assume for saved values without a stamp. It is BLANK once an operator has confirmed that the values
    #: need no upgrade.
    assumed: str = ""
    #: The `Engine.deploy` of the code that has computed `waits`.
    deploy: str = ""
    #: The names of the steps whose changing data the log has reported.
    warned_steps: list[str] = field(default_factory=list)
    #: The program under which the run has paused, because repeated steps had other data.
    disputed: str = ""
    #: The program for which `resume` has accepted such data.
    accepted: str = ""
    #: The digests of the last programs whose code did not fit the paused run. Empty if it has paused for another
    #: reason.
    unfit: list[str] = field(default_factory=list)
    #: The numbers of the steps that have paused the run: added steps that have failed, which `resume` tries again, or
    #: retried steps with other arguments, which it lets keep their keys.
    blocked_by: list[int] = field(default_factory=list)
    #: The `traceparent` of its spans. It has a row of its own; `kw_only` keeps it out of this one.
    trace: str = field(default="", kw_only=True, compare=False)

    def advance(self, event: RunEvent) -> None:
        """Change the run's status according to `event`. Raises KeyError if the current status forbids the event."""
        self.status = RUN_TRANSITIONS[self.status][event]

    @property
    def trace_id(self) -> str:
        """The id of the run's trace, as 32 hex digits, or "" if the run has no trace."""
        return self.trace[3:35]

    @property
    def parents(self) -> list[Parent]:
        """The runs that wait for this run."""
        return self.followers if self.parent is None else [self.parent, *self.followers]

    @property
    def waits_for_children(self) -> bool:
        """Whether the run has the status WAITING, and has child runs that have not ended."""
        if self.status is not RunState.WAITING:
            return False
        # Release 0.2.0 has not saved `children`, but a run must wait for something.
        return bool(self.children) or not (self.due or self.waits)

    @property
    def is_delayed(self) -> bool:
        """Whether the run waits for its delayed start time. Such a run has not entered a queue yet."""
        return self.status is RunState.QUEUED and self.ticket is None and self.due > 0

    @property
    def is_claim(self) -> bool:
        """Whether this row is a slot request instead of a real run.

        A run makes a slot request when it directly calls a workflow that has a queue. The request waits for a slot of
        that queue on behalf of the call.
        """
        return self.method.endswith(CLAIM)

    def may_fit(self, program: str) -> bool:
        """Return whether this run is paused, and the workflow code with the digest `program` might let it continue.

        That is so if the run paused because the workflow's code did not match the run's saved steps, and this version
        of the code has not been tried on the run yet.
        """
        return self.status is RunState.PAUSED and bool(self.unfit) and program not in self.unfit

    def has_ticket(self, ticket: Ticket) -> bool:
        """Return whether the run waits in a queue, or holds a slot there, with this ticket."""
        if self.ticket is None or not self.ticket.is_same_stay(ticket):
            return False
        return self.status is not RunState.PAUSED and self.status not in ENDED

    def is_launched_by(self, name: str) -> bool:
        """Return whether the run was launched by the caller whose identity has this name; False if none was saved."""
        return bool(self.launcher) and Identity.parse(self.launcher).name == name

    def view(self) -> RunView:
        """Return the fields of the run that are sent to callers."""
        return {
            "id": self.id,
            "status": str(self.status),
            "result": self.result,
            "raised": self.raised,
            "stamp": self.stamp,
            "problem": self.problem and without_holder(self.problem),
        }


@dataclass(slots=True)
class StepRow(Row):
    """The saved row of one operation of a workflow run: a step, a child run, a wait, a sleep or the like.

    When the run is replayed, its code requests the same operations again. Each request is matched with its saved row
    by what it asks for, and by its position in the code.
    """

    TEXTS = ("result",)
    ADDED = frozenset(
        {
            *("data", "given_data", "values", "program", "uuids", "target", "hint"),
            *("branch", "task", "anchor", "after", "came", "by_structure"),
            *("is_added", "is_spare", "child", "retry", "calls", "is_applied", "spent", "stamp"),
            *("notes", "holds_actors", "launches", "key_use", "runner", "moves_time", "waived_calls"),
        }
    )
    PARSERS: ClassVar = {
        "kind": StepKind,
        "status": StepState,
        "retry": Retry,
        "key_use": KeyUse,
        "child": lambda fields: ChildRun(*fields),
        "calls": lambda calls: [MadeCall(*fields) for fields in calls],
    }

    kind: StepKind
    name: str
    #: Which use of this kind and name it is, from 1.
    count: int
    #: The row's place in the run. The code has got the outcomes in this order.
    number: int = 0
    status: StepState = StepState.COMPLETED
    #: A digest of the step's plain arguments.
    digest: str = ""
    #: When the code has asked for the step.
    began: int = 0
    #: When the row was written.
    at: int = 0
    #: The duration of a sleep or a wait. In a step of release 0.3.0 it means nothing any more.
    hint: str = ""
    #: A digest of the step's function and of the data in its objects. Releases up to 0.3.0 have saved none.
    data: str = ""
    #: The `program_digest` of the code that has asked for the step with these data; empty: unknown.
    program: str = ""
    #: Where the code has asked for the step; see `workflows.replay.history`. Release 0.2.0 has saved none of the three.
    branch: str = ""
    anchor: int = 0
    after: int = 0
    attempts: int = 0
    #: The `Runners.own` of the process that may have begun the open attempt at an outside step.
    runner: str = ""
    result: str = ""

    # Most rows have none of the following fields.

    #: When its time is up, or its next attempt begins; 0: never.
    due: int = 0
    #: The last exception: for people, and as `write_exception` has it.
    problem: str = ""
    error: str = ""
    #: What release 0.3.0 has saved instead of `data`.
    values: str = ""
    #: Like `data`, without the fields that have a default factory, if there are any.
    given_data: str = ""
    #: By branch, how many uuids it had made, and the position of the last. Entries that an earlier row has are left
    #: out.
    uuids: Mapping[str, list[int]] = field(default_factory=dict)
    #: A digest of the key of the actor that the step calls, or LIMIT.
    target: str = ""
    #: The `Branch.label`.
    task: str = ""
    #: Changed code has asked for the step before older rows. The earlier code need not ask for it.
    is_added: bool = False
    #: The outcome is added, and advances `context.now()` all the same. It needs `STEPS_VERSION` 7.
    moves_time: bool = False
    calls: list[MadeCall] = field(default_factory=list)
    #: A forced retry has allowed the step to make so many of its first `calls` again, with other arguments.
    waived_calls: int = 0
    #: The step has failed after an effect that another attempt would repeat.
    is_applied: bool = False
    #: Grows by more than `attempts` when the run is retried, so that the ids of the attempts' calls differ.
    spent: int = 0
    #: The `Form.stamp` of the result.
    stamp: str = ""
    #: What the JSON of the result lacks; see `results`.
    notes: str = ""
    #: The run that the step has started. Releases up to 0.3.0 drop it once that has completed.
    child: ChildRun | None = None
    #: A retry of the run that has not been forwarded to the child yet.
    retry: Retry | None = None
    #: The step came after a failure that was retried. If the code ever asks for it again, it gets this row.
    is_spare: bool = False
    #: When the outcome arrived. Set only if it may have waited for the actor or for another outcome.
    came: int = 0
    #: Set with `came`. Without it, cleanup is found by the names in `except` clauses, as in release 0.3.0.
    by_structure: bool = False
    #: The step's function changes actors, so that another activation would undo it. Only set in a database.
    holds_actors: bool = False
    #: The type of the actor on which the step launches a run. Releases up to 0.4.0 have not saved it.
    launches: str = ""
    #: None if no attempt is known to have read the `step_key()`, or the step has completed.
    key_use: KeyUse | None = None

    def to_bytes(self) -> bytes:
        """Encode the row for the store.

        Each step is saved twice, so speed matters. The common fields are therefore filled into a format string.
        """
        added = ""
        known = ""
        rare_values = _rare_values(self)
        if any(rare_values):
            added, known = self._members(compress(zip(_RARE, rare_values, strict=True), rare_values))
        if self.runner:
            added += ',"runner":' + encode_basestring_ascii(self.runner)
        name = encode_basestring_ascii(self.name)
        return (_STEP % (self.after, added, *_usual_values(self), name, known, self.result)).encode()

    @property
    def is_outcome(self) -> bool:
        """Whether the step has ended with a result or an error."""
        return self.status in OUTCOMES

    @property
    def is_work(self) -> bool:
        """Whether the row records a call of `ActorContext.step`, which has run a function or started a child run."""
        return self.kind in _WORK


_STEP: Final = (
    f'[{VERSION},{{"kind":{{"after":%d%s,"anchor":%d,"branch":"%s","hint":"%s","data":"%s","program":"%s"}},'
    '"kind":"%s","count":%d,"number":%d,"status":"%s","digest":"%s","attempts":%d,"began":%d,"at":%d,'
    '"name":%s%s}]\n%s'
)
#: Gets the fields of the template between "after" and "name".
_usual_values = attrgetter(*re.findall(r'(\w+)":"?%', _STEP)[1:-1])
_RARE: Final = StepRow.__match_args__[StepRow.__match_args__.index("result") + 1 :]
_rare_values = attrgetter(*_RARE)


def full_name(run: RunRow, kind: StepKind, name: str, count: int) -> str:
    """Return a name for a step that is unique among the steps of all runs."""
    return f"{run.uid} {run.first} {kind} {count} {name}"


def key_for(step_name: str) -> str:
    """Return a step's idempotency key (`step_key()`), which is a digest of the step's `full_name`."""
    return sha256(step_name.encode()).digest()[:16].hex()


def child_id(run: RunRow, name: str, count: int) -> str:
    """Return the id of the run that a step starts."""
    return f"{name[:64]}-{key_for(full_name(run, StepKind.CHILD, name, count))}"


def key_in_child_id(run_id: str) -> str:
    """Extract from a child run's id the `step_key()` of the step that has started the child."""
    return run_id.rpartition("-")[2]


@dataclass(slots=True)
class Signal(Row):
    """The saved row of a signal that was sent to an actor's workflow runs.

    The signal is first saved in the actor's inbox. Then each run that should receive it gets a copy of the row.
    """

    TEXTS = ("value",)
    ADDED = frozenset({"stamp", "came"})

    name: str
    value: str
    #: When it was sent.
    at: int = 0
    #: The only run that it is for; empty: all open runs.
    run: str = ""
    #: While the signal is in the inbox, the id of the last run that has received a copy.
    reached: str = ""
    stamp: str = ""
    #: When the call that has sent it reached the actor.
    came: int = 0

    def stamp_for(self, form: Form | None) -> str:
        """Return the stamp to save with the signal's value when a workflow's `wait` receives the signal.

        A stamp is a text that identifies the version of the classes that wrote a value. The special stamp INPUT means
        instead that the value came from outside the program. If a value with that stamp does not fit the expected type,
        the error is blamed on the signal's sender.

        Args:
            form: the converter for the type that the `wait` expects; None for plain JSON.
        """
        if form is None:
            return self.stamp
        value = json.loads(self.value)
        if self.stamp != INPUT and form.plain is None and isinstance(value, dict | list):
            return self.stamp
        return form.stamp_input(value, "" if self.stamp == INPUT else self.stamp)


def parent_call_name(signal: str) -> str:
    """Return the name of the scheduled call that takes a child run's news to the parent that waits for `signal`."""
    return f"parent of {signal.removeprefix(CHILD)}"
