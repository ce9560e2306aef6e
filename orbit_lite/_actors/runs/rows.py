"""The runs of an actor's workflows, as rows of that actor.

    space       key                         value                       header
    RUNS        the run's id                a `RunRow`                  how many runs are open
    OPEN        the run's id                its uid and `since`
    STEPS       uid, number                 a `StepRow`
    INBOX       position                    a `Signal`                  the first position and the next one
    SIGNALS     uid, name, position         a `Signal`
    KEYS        an idempotency key's mark   the id of its last run
    SCHEDULES   a workflow's name           see `scheduled.scheduler`

A method sends a signal without `await`, so it cannot read which runs are open. It appends the signal to the inbox, and
a later turn gives a copy to each run that began before it.

A row is lines of JSON: its version and fields, and then the user's values as they were written. Times are Unix
milliseconds.

Release 0.2.0 refuses a field that it does not know. But of two JSON members with one name it reads only the last. So
later fields stand in an object at the start, under the name of the row's first field, where 0.2.0 passes over them. It
drops them when it writes the row again, so each needs a safe meaning for its absence.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from itertools import compress
from json.encoder import encode_basestring_ascii as _quoted
from operator import attrgetter
from typing import Any, ClassVar, Final, Self, cast

from orbit_lite._actors.collections.access import Access
from orbit_lite._actors.turns.declared import Declared, key_of_position, list_header, positions_in
from orbit_lite._actors.turns.working_rows import WorkingRows
from orbit_lite._actors.turns.writers import RUNS, Turns, open_runs
from orbit_lite._store.answers import without_holder
from orbit_lite._store.keys import after
from orbit_lite._values.changes.stamps import INPUT
from orbit_lite._values.forms import Form
from orbit_lite.errors import ClusterError, InvocationFailed
from orbit_lite.model import Identity
from orbit_lite.model._rows import PAGE_ITEMS, SpaceChange

__all__ = [
    "CANCEL",
    "CHILD",
    "ENDED",
    "MOST_WAITS",
    "OPEN",
    "RUNS",
    "STEPS",
    "RunRow",
    "RunRows",
    "Signal",
    "StepRow",
    "steps_range",
]

OPEN: Final = "workflow open"
STEPS: Final = "workflow steps"
INBOX: Final = "workflow inbox"
SIGNALS: Final = "workflow signals"
KEYS: Final = "workflow keys"
SCHEDULES: Final = "workflow schedules"
QUEUE: Final = "queue rows"

#: The statuses of a run that is not open.
ENDED: Final = ("completed", "failed", "cancelled")
#: Names in `RunRow.waits`. With so many, the run may wait for others, too.
MOST_WAITS: Final = 100
#: The name of the signal that cancels a run. Users' names have no NUL.
CANCEL: Final = "\0cancel"
#: Begins the name of the signal that tells of a child's end. Users' names have no NUL.
CHILD: Final = "\0child "
#: Ends the `method` of a claim, and follows its run's uid in its id; see `queues.claims`.
CLAIM: Final = "$slot"

_VERSION: Final = 1
#: The header of a space that needs none: a space without a header has no rows.
_IN_USE: Final = b"1"
#: It hides no row. But the store counts the rows of a space without a floor, which costs a read for each new one.
_FLOOR: Final = b"\0"
_encode = json.JSONEncoder(separators=(",", ":")).encode
_WRITERS: Final[dict[type, Any]] = {str: _quoted, bool: lambda _: "true"}
_getter = cache(lambda names: attrgetter(*names))


class _Row:
    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]

    #: The fields that hold JSON text, which has no line breaks.
    _texts: ClassVar[tuple[str, ...]]
    #: The fields that release 0.2.0 does not know.
    _added: ClassVar[tuple[str, ...]] = ()

    def to_bytes(self) -> bytes:
        """Return the row as it is stored. Empty fields are left out."""
        values = _getter(self.__match_args__)(self)
        added, known = self._members(compress(zip(self.__match_args__, values, strict=True), values))
        members = f'"{self.__match_args__[0]}":{{{added[1:]}}}{known}' if added else known[1:]
        return "\n".join([f"[{_VERSION},{{{members}}}]", *map(self.__getattribute__, self._texts)]).encode()

    def _members(self, fields: Iterable[tuple[str, Any]]) -> list[str]:
        """Return the JSON of the later fields and of the others, with a comma before each."""
        members = ["", ""]
        for name, value in fields:  # for speed: a call of the JSON encoder costs more than all of this
            if name not in self._texts:
                text = value if type(value) is int else _WRITERS.get(type(value), _encode)(value)
                members[name not in self._added] += f',"{name}":{text}'
        return members

    @classmethod
    def read(cls, data: bytes) -> Self:
        """Return a stored row. Raises ClusterError if a newer release has written it."""
        head, *texts = data.decode().split("\n")
        has_added = head.startswith("{", head.find(":") + 1)
        version, fields = json.loads(head.replace('{"', '{"+', 1) if has_added else head)
        if version > _VERSION:
            raise ClusterError("a newer release has written this workflow's rows: upgrade the node", retryable=True)
        for name, value in fields.pop("+" + cls.__match_args__[0], {}).items():
            if name in cls._added:
                fields[name] = value
        return cls(**fields, **dict(zip(cls._texts, texts, strict=True)))


@dataclass(slots=True)
class RunRow(_Row):
    """One run. It is written when its status changes, and not for each step.

    Attributes:
        uid: 16 hex digits. They differ from those of an expired run with the same id.
        status: queued, running, waiting, paused, or one of ENDED.
        began: when the run was created, or last started over. first: the number of the first step since then.
        since: the inbox's next position when it was created.
        due: when a waiting run goes on by itself, or an ended one expires; 0: never.
        waits: the names of the signals that a waiting run would take. deploy: the `Workflows.deploy` that found them.
        problem, raised: why it is paused or has not completed; `raised` is as in InvocationFailed.
        parent: the actor, the run and the signal that its end goes to.
        key: the `keyed_id` of the call that has started it, if any.
        followers: further parents, whose children have the same key.
        children, look: the first children that a waiting run waits for, and when it next looks at all.
        failed_at: 1 + the position from which it has only cleaned up; 0: unknown. has_timed_out: by a time limit.
        retried: when it was last retried. ticket: its last `Ticket` for a queue, if any.
        has_claims: it has made a claim. within: the id of its parent's claim, if it was started inside that call.
        losses: how often in a row it was lost with its node, while `lost_at` was the number of its next step.
        launcher: the URI of the identity that has launched it, or its first ancestor; empty: unknown.
        stamps, stamp: those of its arguments and of its result; see `Form.stamp`.
        defaults: the arguments that its caller has left out. has_order: `asyncio.wait` gives it sets `InOrder`.
        assumed: the stamp of its values that have none: BLANK once an operator has said that they lack no upgrade.
        was_warned: it has paused once, because the Python on which it began is unknown.
        warned_steps: the names of the steps whose changing data the log has reported.
        disputed: the program under which it has paused, because repeated steps had other data.
        accepted: the program for which `resume` has accepted such data.
        blocked_by: the numbers of the added steps whose failure has paused it. `resume` tries them again.
    """

    _texts = ("arguments", "result")
    _queueing = ("ticket", "has_claims", "within")
    _control = (*_queueing, "followers", "children", "look", "failed_at", "has_timed_out", "retried", "deploy")
    _deploys = ("was_warned", "assumed", "warned_steps", "disputed", "accepted", "blocked_by")
    _added = (*_control, *_deploys, "key", "stamps", "stamp", "launcher", "defaults", "has_order")

    id: str
    method: str
    uid: str
    arguments: str
    status: str = "running"
    created: int = 0
    began: int = 0
    ended: int = 0
    first: int = 0
    since: int = 0
    due: int = 0
    waits: list[str] = field(default_factory=list)
    result: str = ""
    problem: str = ""
    raised: str = ""
    parent: list[str] = field(default_factory=list)
    losses: int = 0
    lost_at: int = 0
    key: str = ""
    followers: list[list[str]] = field(default_factory=list)
    children: list[list[str]] = field(default_factory=list)
    look: int = 0
    failed_at: int = 0
    retried: int = 0
    has_timed_out: bool = False
    launcher: str = ""
    stamps: list[str] = field(default_factory=list)
    stamp: str = ""
    defaults: dict[str, Any] = field(default_factory=dict)
    has_order: bool = False
    was_warned: bool = False
    ticket: list[Any] = field(default_factory=list)
    has_claims: bool = False
    within: str = ""
    assumed: str = ""
    deploy: str = ""
    warned_steps: list[str] = field(default_factory=list)
    disputed: str = ""
    accepted: str = ""
    blocked_by: list[int] = field(default_factory=list)

    @property
    def waits_for_children(self) -> bool:
        """Release 0.2.0 has not saved `children`, but a run must wait for something."""
        return self.status == "waiting" and bool(self.children or not (self.due or self.waits))

    @property
    def is_claim(self) -> bool:
        """Whether it is no run, and only stands for a call of its parent in a queue."""
        return self.method.endswith(CLAIM)

    def has_ticket(self, ticket: tuple[Any, ...]) -> bool:
        """Return whether the run waits in a queue, or holds a slot there, with this ticket."""
        return self.ticket[:3] == [*ticket[:3]] and self.status not in ("paused", *ENDED)

    def is_launched_by(self, name: str) -> bool:
        """Return whether a caller of this name is known to have launched the run."""
        return bool(self.launcher) and Identity.parse(self.launcher).name == name

    def view(self) -> dict[str, Any]:
        """Return what callers learn of the run."""
        view = {"id": self.id, "status": self.status, "result": self.result, "raised": self.raised, "stamp": self.stamp}
        return view | {"problem": self.problem and without_holder(self.problem)}


@dataclass(slots=True)
class StepRow(_Row):
    """Something that a run has waited for, or waits for.

    Attributes:
        kind: step, child, wait, sleep, slot, patch, or cancel for the run's cancellation.
        count: which use of this kind and name it is, from 1.
        number: its place in the run. The workflow's code has seen the outcomes in this order.
        status: completed or failed, which are outcomes; or started, retrying or cancelled.
        digest: of its plain arguments.
        data: a digest of its function and of the data in its objects. Releases up to 0.3.0 have saved none.
        given_data: the same without the fields that have a default factory, if there are any.
        values: what release 0.3.0 has saved instead; see `identity.earlier`.
        program: the `program_digest` of the code that has asked for it with these data; empty: unknown.
        uuids: by branch, how many it had made, and the position of the last. Only what no earlier row says.
        target: a digest of the key of the actor that it calls, or LIMIT.
        hint: the duration of a sleep or a wait. In a step of release 0.3.0 it means nothing any more.
        task: the `Branch.label`.
        branch, anchor, after: where the code has asked for it; see `history`. Release 0.2.0 has saved none of them.
        is_added: changed code has asked for it before older rows. The earlier code need not.
        began, at: when the workflow asked for it, and when the row was written.
        came: when its outcome came, if that may have waited for the actor or for another outcome; see `branches`.
        by_structure: set with `came`, once no member has release 0.3.0, which finds cleanup by names; see `bytecode`.
        due: when its time is up, or its next attempt begins; 0: never.
        calls: the actor and method, the digest and the result of each call that failed attempts have made.
        is_applied: it has failed after an effect that another attempt would repeat.
        child: a `ChildRun`, until it has completed. retry: "retry" or "force", until it has been told that.
        spent: grows by more than its attempts when the run is retried, so that the ids of their calls differ.
        is_spare: it came after a failure that was retried. If the code ever asks for it again, it gets this row.
        problem, error: the last exception, for people and as `write_exception` has it.
        stamp: that of its result; see `Form.stamp`.
    """

    _texts = ("result",)
    _identity = ("data", "given_data", "values", "program", "uuids", "target", "hint")
    _place = ("branch", "task", "anchor", "after", "came", "by_structure")
    _added = (*_identity, *_place, "is_added", "is_spare", "child", "retry", "calls", "is_applied", "spent", "stamp")

    kind: str
    name: str
    count: int
    number: int = 0
    status: str = "completed"
    digest: str = ""
    began: int = 0
    at: int = 0
    hint: str = ""
    data: str = ""
    program: str = ""
    branch: str = ""
    anchor: int = 0
    after: int = 0
    attempts: int = 0
    result: str = ""
    # Most rows have none of the following.
    due: int = 0
    problem: str = ""
    error: str = ""
    values: str = ""
    given_data: str = ""
    uuids: Mapping[str, list[int]] = field(default_factory=dict)
    target: str = ""
    task: str = ""
    is_added: bool = False
    calls: list[list[str]] = field(default_factory=list)
    is_applied: bool = False
    spent: int = 0
    stamp: str = ""
    child: list[str] = field(default_factory=list)
    retry: str = ""
    is_spare: bool = False
    came: int = 0
    by_structure: bool = False

    def to_bytes(self) -> bytes:
        """Write the usual fields in one go: each step has two rows."""
        added = known = ""
        if any(values := _rare_values(self)):
            added, known = self._members(compress(zip(_RARE, values, strict=True), values))
        return (_STEP % (self.after, added, *_usual_values(self), _quoted(self.name), known, self.result)).encode()

    @property
    def is_outcome(self) -> bool:
        """Whether the step has ended with a result or an error."""
        return self.status in ("completed", "failed")

    @property
    def is_work(self) -> bool:
        """Whether the code has asked for it by `ActorContext.step`."""
        return self.kind in ("step", "child")


_STEP: Final = (
    f'[{_VERSION},{{"kind":{{"after":%d%s,"anchor":%d,"branch":"%s","hint":"%s","data":"%s","program":"%s"}},'
    '"kind":"%s","count":%d,"number":%d,"status":"%s","digest":"%s","attempts":%d,"began":%d,"at":%d,'
    '"name":%s%s}]\n%s'
)
_usual_values = attrgetter(*re.findall(r'(\w+)":"?%', _STEP)[1:-1])
_RARE: Final = StepRow.__match_args__[StepRow.__match_args__.index("result") + 1 :]
_rare_values = attrgetter(*_RARE)


@dataclass(slots=True)
class Signal(_Row):
    """run: the only one that it is for. reached: the last run that has its copy, while it is in the inbox.

    came: when the call that has sent it reached the actor.
    """

    _texts = ("value",)
    _added = ("stamp", "came")

    name: str
    value: str
    at: int = 0
    run: str = ""
    reached: str = ""
    stamp: str = ""
    came: int = 0

    def stamp_for(self, form: Form | None) -> str:
        """Return the stamp of its value for a wait. With INPUT, the sender is to blame if the value does not fit."""
        if form is None:
            return self.stamp
        value = json.loads(self.value)
        if self.stamp != INPUT and form.plain is None and isinstance(value, dict | list):
            return self.stamp
        return form.stamp_input(value, "" if self.stamp == INPUT else self.stamp)


def steps_range(run: RunRow) -> tuple[bytes, bytes | None]:
    """Return the start and the end of the keys of a run's steps."""
    return _step_key(run.uid, run.first), after(bytes.fromhex(run.uid))


def key_row(key: str) -> bytes:
    """Return the key in KEYS for a `keyed_id`."""
    return key.partition(":")[0].encode()


def _step_key(uid: str, number: int) -> bytes:
    return bytes.fromhex(uid) + key_of_position(number)


def _signals_prefix(uid: str, name: str) -> bytes:
    return bytes.fromhex(uid) + bytes([not name.startswith(CHILD)]) + sha256(name.encode()).digest()[:16]


@dataclass(frozen=True)
class _Space:
    """What `Access` needs of a collection to read its rows."""

    space: str

    def check_header(self, header: bytes) -> None:
        pass


class RunRows:
    """Reads and writes these rows for the running turn."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._buffer = turns.activation.buffer
        self._rows = WorkingRows(self._buffer)

    def _access(self, space: str) -> Access:
        return Access(cast(Declared, _Space(space)), self._rows, self._turns)

    def _write(self, space: str, rows: Mapping[bytes, bytes | None], header: bytes | None = None) -> None:
        with self._buffer.lock:
            if header is None and not self._buffer.header(space):
                change = SpaceChange(rows, floor=_FLOOR if space in (STEPS, QUEUE) else b"", header=_IN_USE)
            else:
                change = SpaceChange(rows, header=header)
            is_little = len(rows) <= 2 and not self._buffer.has_pending
            if not is_little and (problem := self._buffer.problem_with(space, change)):
                raise InvocationFailed.because(f"{problem}: spread the changes over several calls")
            self._buffer.write(space, change)

    # ------------------------------------------------------------ runs

    async def run(self, id: str) -> RunRow | None:
        """Return a run, unless there is none or it has expired."""
        data = await self._access(RUNS).get(id.encode())
        return None if data is None else RunRow.read(data)

    async def is_open(self, id: str) -> bool:
        """Return whether there is such a run, and it has not ended."""
        return await self._access(OPEN).get(id.encode()) is not None

    async def run_of_key(self, key: str) -> RunRow | None:
        """Return the last run that has used the idempotency key in a `keyed_id`."""
        id = await self._access(KEYS).get(key_row(key))
        return None if id is None else await self.run(id.decode())

    def accepted_run(self, id: str) -> RunRow | None:
        """Return a run whose last change is on its way to the store. This needs no turn: nothing rolls that back."""
        with self._buffer.lock:
            data = self._buffer.view(RUNS, with_pending=False).get(id.encode())
        return RunRow.read(data) if isinstance(data, bytes) else None

    def add(self, run: RunRow) -> None:
        """Save a new run. The signals from now on reach it."""
        run.since = self.inbox.stop
        self._write(RUNS, {run.id.encode(): run.to_bytes()}, b"%d" % (open_runs(self._turns) + 1))
        self._write(OPEN, {run.id.encode(): f"{run.uid} {run.since}".encode()})
        if run.key:
            self._write(KEYS, {key_row(run.key): run.id.encode()})

    def save(self, run: RunRow) -> None:
        """Save a change of an open run, which may be its end."""
        has_ended = run.status in ENDED
        self._write(RUNS, {run.id.encode(): run.to_bytes()}, b"%d" % (open_runs(self._turns) - has_ended))
        if has_ended:
            self._write(OPEN, {run.id.encode(): None})

    async def claim_ids(self, run: RunRow) -> AsyncIterator[str]:
        """Yield the ids of a run's claims."""
        prefix = (run.uid + CLAIM).encode()
        async for key, _ in self._access(RUNS).scan(prefix, after(prefix)):
            yield key.decode()

    def drop_claim(self, claim: RunRow) -> None:
        """Delete a claim."""
        self._write(RUNS, {claim.id.encode(): None})

    async def purge(self, run: RunRow) -> bool:
        """Delete some of an ended run, or of what an open one had before it started over. Return if that was all."""
        start, has_ended = bytes.fromhex(run.uid), run.status in ENDED
        ends = (after(start), after(start)) if has_ended else (steps_range(run)[0], start + b"\1")
        for space, end in zip((STEPS, SIGNALS), ends, strict=True):
            if keys := [key async for key, _ in self._access(space).scan(start, end, limit=PAGE_ITEMS)]:
                self._write(space, dict.fromkeys(keys))
            if len(keys) == PAGE_ITEMS:
                return False
        if has_ended:
            if run.key and await self.run_of_key(run.key) == run:
                self._write(KEYS, {key_row(run.key): None})
            self._write(RUNS, {run.id.encode(): None})
        return True

    async def is_all_gone(self) -> bool:
        """Return whether the actor has neither a run nor other rows."""
        if {*self._buffer.names()} - {RUNS, OPEN, STEPS, INBOX, SIGNALS, KEYS}:
            return False
        return not [key async for key, _ in self._access(RUNS).scan(b"", None, limit=1)]

    async def schedule(self, method: str) -> Any:
        """Return what `save_schedule` has saved for a workflow, or None."""
        return json.loads(await self._access(SCHEDULES).get(method.encode()) or "null")

    def save_schedule(self, method: str, row: list[Any]) -> None:
        """Save how far a workflow's schedule has come."""
        self._write(SCHEDULES, {method.encode(): _encode(row).encode()})

    # ------------------------------------------------------------ steps

    async def steps(self, run: RunRow) -> list[StepRow]:
        """Return a run's steps since it last started over, in order."""
        return [StepRow.read(data) async for _, data in self._access(STEPS).scan(*steps_range(run))]

    async def step(self, run: RunRow, number: int) -> StepRow | None:
        """Return the step of this number, if there is one."""
        data = await self._access(STEPS).get(_step_key(run.uid, number))
        return None if data is None else StepRow.read(data)

    def save_step(self, run: RunRow, step: StepRow, replaced: StepRow | None) -> None:
        """Save a step. replaced: its earlier row."""
        self.save_steps(run, [(step, replaced)])

    def save_steps(self, run: RunRow, steps: list[tuple[StepRow, StepRow | None]]) -> None:
        """Save several steps, each with its earlier row."""
        uid = bytes.fromhex(run.uid)
        rows: dict[bytes, bytes | None] = {}
        for step, replaced in steps:
            if replaced is not None and replaced.number != step.number:
                rows[uid + key_of_position(replaced.number)] = None
            rows[uid + key_of_position(step.number)] = step.to_bytes()
        self._write(STEPS, rows)

    def drop_step(self, run: RunRow, step: StepRow) -> None:
        """Delete a step."""
        self._write(STEPS, {_step_key(run.uid, step.number): None})

    # ------------------------------------------------------------ signals

    @property
    def inbox(self) -> range:
        """The positions of the signals that have not reached all their runs."""
        return positions_in(self._buffer.header(INBOX))

    def send(self, signal: Signal) -> None:
        """Append a signal to the inbox."""
        with self._buffer.lock:
            inbox = self.inbox
            self._write(
                INBOX, {key_of_position(inbox.stop): signal.to_bytes()}, list_header(inbox.start, inbox.stop + 1)
            )

    async def distribute(self, limit: int) -> AsyncIterator[tuple[str, str]]:
        """Give signals of the inbox to runs, and yield the run and the name for each. limit: rows to look at."""
        while limit > 0 and (inbox := self.inbox):
            key = key_of_position(inbox.start)
            signal = Signal.read(cast(bytes, await self._access(INBOX).get(key)))
            weight = 1 + len(signal.value) // 4_000  # so that the copies fit into a turn
            if signal.run:
                start, end = signal.run.encode(), signal.run.encode() + b"\0"
            else:
                start, end = signal.reached.encode() + b"\0", None
            page = max(2, limit // weight)
            runs = [row async for row in self._access(OPEN).scan(start, end, limit=page)]
            for id, value in runs:
                uid, since = value.decode().split()
                if int(since) <= inbox.start:
                    self._write(SIGNALS, {_signals_prefix(uid, signal.name) + key: signal.to_bytes()})
                    yield id.decode(), signal.name
            limit -= weight * max(1, len(runs))
            if len(runs) == page:
                signal.reached = runs[-1][0].decode()
                self._write(INBOX, {key: signal.to_bytes()})
            else:
                self._write(INBOX, {key: None}, list_header(inbox.start + 1, inbox.stop))

    async def cancel(self, run: RunRow, came: int) -> None:
        """Give a run its cancellation, past the inbox. Of several, the first counts."""
        earlier = await self.first_signal(run, CANCEL)
        signal = Signal(CANCEL, "null", came if earlier is None else min(came, earlier[1].at))
        self._write(SIGNALS, {_signals_prefix(run.uid, CANCEL) + key_of_position(0): signal.to_bytes()})

    async def is_cancelled(self, run: RunRow) -> bool:
        """Return whether a run has got a cancellation."""
        return bool(await self.first_signal(run, CANCEL)) or any(row.kind == "cancel" for row in await self.steps(run))

    async def first_signal(self, run: RunRow, name: str) -> tuple[bytes, Signal] | None:
        """Return the oldest signal of a name that a run has not taken, and its key."""
        prefix = _signals_prefix(run.uid, name)
        found = [row async for row in self._access(SIGNALS).scan(prefix, after(prefix), limit=1)]
        return (found[0][0], Signal.read(found[0][1])) if found else None

    def take_signal(self, key: bytes) -> None:
        """Delete a run's copy of a signal."""
        self._write(SIGNALS, {key: None})
