"""Keeps the runs of an actor's workflows as rows of that actor, so that they commit with the turn that changes them.

    space       key                         value                       header
    RUNS        the run's id                a `RunRow`                  how many runs are open
    OPEN        the run's id                its uid and `since`         see `RunRows.last_failure`
    STEPS       uid, number                 a `StepRow`
    FAILURES    see `failures`              a `Failure`
    TRACES      the run's id                its uid and `trace`
    INBOX       position                    a `Signal`                  the first position and the next one
    SIGNALS     uid, name, position         a `Signal`
    KEYS        a key's reservation id      the id of its last run
    SCHEDULES   a workflow's name           see `workflows.control.schedules`

A method sends a signal without `await`, so it cannot read which runs are open. It appends the signal to the inbox, and
a later turn gives a copy to each run that began before it. A failed run gets a copy of a signal that names it.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final, NamedTuple, cast

from orbit_lite.actors.collections.access import Access
from orbit_lite.actors.runs.encoding import to_json
from orbit_lite.actors.runs.failures import Failure, run_failure_key, step_failure_key
from orbit_lite.actors.runs.layout import (
    FAILURES,
    INBOX,
    KEYS,
    OF_RUNS,
    OPEN,
    QUEUE,
    RUNS,
    SCHEDULES,
    SIGNALS,
    STEPS,
    TRACES,
    open_in,
)
from orbit_lite.actors.runs.links import CLAIM
from orbit_lite.actors.runs.rows import CANCEL, CHILD, INTERNAL, RunRow, Signal, StepRow
from orbit_lite.actors.runs.states import ENDED, RunState, StepKind
from orbit_lite.actors.store.keys import after
from orbit_lite.actors.turns.activation import Activation
from orbit_lite.actors.turns.buffer import WriteBuffer
from orbit_lite.actors.turns.declared import Declared, key_of_position, list_header, positions_in
from orbit_lite.actors.turns.working_rows import WorkingRows
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.errors import InvocationFailed
from orbit_lite.model.records import Records
from orbit_lite.model.rows import PAGE_ITEMS, GetRows, RowPage, ScanRows, SpaceChange

#: The header of a space that needs none: a space without a header has no rows.
_IN_USE: Final = b"1"
#: The header of RUNS if no run is open, and the header of OPEN tells how the last one has ended. Release 0.16.0 reads
#: it as 0. It writes no space, and so shows that the header of OPEN may be out of date.
_NONE_OPEN: Final = b"0 "
#: A floor is the lowest visible key of a space. This floor hides no row. But the store counts the rows of a space
#: without a floor, which costs a read for each new row.
_FLOOR: Final = b"\0"
#: A signal counts as one more row for so many characters of its value, so that its copies fit into a turn.
_CHARACTERS_PER_ROW: Final = 4_000
#: The maximum bytes of a queued run's row that stays in memory until the run gets its slot.
_MAX_KEPT_ROW: Final = 4_000


class ReceivedSignal(NamedTuple):
    """A run's copy of a signal, and the key of the row that stores the copy."""

    key: bytes
    signal: Signal


def steps_range(run: RunRow) -> tuple[bytes, bytes | None]:
    """Return the range of row keys, as (start, end), under which a run's steps are stored."""
    return _step_key(run.uid, run.first), after(bytes.fromhex(run.uid))


def signals_range(run: RunRow) -> tuple[bytes, bytes | None]:
    """Return the range of row keys, as (start, end), of a run's unread signals, without those from its children."""
    uid = bytes.fromhex(run.uid)
    return uid + b"\1", after(uid)


def key_row(keyed_id: str) -> bytes:
    """Return the key of the row, in the group KEYS, that says which run was started with an idempotency key.

    `keyed_id` is the call id that was made from the idempotency key.
    """
    return keyed_id.partition(":")[0].encode()


def trace_in(row: bytes | None, run: RunRow) -> str:
    """Return the tracing context (`traceparent`) of a run from `row`, the row of TRACES under the run's id.

    Return "" if the row is missing, or if it belongs to another run. That can happen because ids are reused, and an
    earlier release may have left behind the row of an expired run.
    """
    uid, _, trace = (row or b"").decode().partition(" ")
    return trace if uid == run.uid else ""


def _step_key(uid: str, number: int) -> bytes:
    return bytes.fromhex(uid) + key_of_position(number)


def _signals_prefix(uid: str, name: str) -> bytes:
    """Return the prefix of the row keys under which a run's signals with this name are stored.

    The signals that report the end of a child run get a lower prefix than all others. So `start_over` can delete them
    as one range of keys, and keep the run's other signals.
    """
    group = b"\0" if name.startswith(CHILD) else b"\1"
    return bytes.fromhex(uid) + group + sha256(name.encode()).digest()[:16]


@dataclass(frozen=True)
class _Space:
    """A stand-in for a collection's declaration, with just the members that `Access` needs to read rows."""

    space: str

    def check_header(self, header: bytes) -> None:
        pass


class _InactiveAccess(Access):
    """Reads an actor's saved rows directly from the store, for use while the actor is not active."""

    __slots__ = ("_activation", "_records")

    def __init__(self, declared: Declared, rows: WorkingRows, activation: Activation, records: Records) -> None:
        super().__init__(declared, rows, None)
        self._activation = activation
        self._records = records

    async def _read(self, kind: type[GetRows | ScanRows], *arguments: Any) -> RowPage:
        question = kind(self._activation.actor, self._activation.epoch, self.declared.space, *arguments)
        return cast(RowPage, (await self._records.read([question]))[0])


class Spaces:
    """Reads and writes an actor's internal spaces: the named groups of rows that the library itself stores.

    Args:
        activation: has the buffer of unsaved writes.
        source: the `Turns` of an active actor, to work in its running turn; or the store, if the actor is not active.
    """

    def __init__(self, activation: Activation, source: Turns | Records) -> None:
        self._activation = activation
        self._source = source
        self._buffer = activation.buffer
        self._rows = WorkingRows(self._buffer)

    def reader(self, space: str) -> Access:
        """Return a reader for one of the actor's spaces (named groups of rows).

        The reader also sees the writes of the actor's running call, which are not saved yet.
        """
        declared = cast(Declared, _Space(space))
        if isinstance(self._source, Turns):
            return Access(declared, self._rows, self._source)
        return _InactiveAccess(declared, self._rows, self._activation, self._source)

    def write(self, space: str, rows: Mapping[bytes, bytes | None], header: bytes | None = None) -> None:
        """Write rows to a space (a named group of rows). A row whose value is None is deleted.

        Raises InvocationFailed if the actor's uncommitted changes would then exceed their limit of rows or bytes.
        """
        with self._buffer.lock:
            if header is None and not self._buffer.header(space):
                change = SpaceChange(rows, floor=_FLOOR if space in (STEPS, QUEUE) else b"", header=_IN_USE)
            else:
                change = SpaceChange(rows, header=header)
            surely_fits = len(rows) <= 2 and not self._buffer.has_pending
            if not surely_fits:
                problem = self._buffer.problem_with(space, change)
                if problem:
                    raise InvocationFailed.because(f"{problem}: spread the changes over several calls")
            self._buffer.write(space, change)


def open_runs(turns: Turns) -> int:
    """Return how many runs of the actor have not ended."""
    return _count_open(turns.activation.buffer)


def _count_open(buffer: WriteBuffer) -> int:
    return open_in(buffer.header(RUNS))


class RunRows(Spaces):
    """Reads and writes the saved runs, steps and signals of one actor."""

    #: The record's version at the last `accepted_run`, and the run's id and row.
    _last_accepted: tuple[int, str, bytes] | None = None

    # ------------------------------------------------------------ runs

    async def run(self, run_id: str) -> RunRow | None:
        """Return the row of the run with this id, or None if the run never existed or has expired."""
        data = await self.reader(RUNS).get(run_id.encode())
        if data is None:
            return None
        run = RunRow.read(data)
        if self._buffer.header(TRACES):
            run.trace = trace_in(await self.reader(TRACES).get(run_id.encode()), run)
        return run

    async def is_open(self, run_id: str) -> bool:
        """Return whether the run with this id exists and has not ended."""
        return await self.reader(OPEN).get(run_id.encode()) is not None

    async def run_of_key(self, keyed_id: str) -> RunRow | None:
        """Return the last run that was started with an idempotency key, or None.

        `keyed_id` is a call id that was made from that key.
        """
        run_id = await self.reader(KEYS).get(key_row(keyed_id))
        return None if run_id is None else await self.run(run_id.decode())

    def accepted_run(self, run_id: str) -> RunRow | None:
        """Return a run's row from memory, if a finished call has changed the row and its commit is still under way.

        A change whose commit has begun is never rolled back. So this method is safe even while another call of the
        actor is running.

        Returns:
            The row, or None if the actor's write buffer does not have it. The result is also None if any run of the
            actor may have a tracing context. That context is saved in a separate row, which only the method `run`
            reads.
        """
        with self._buffer.lock:
            data = self._buffer.view(RUNS, with_pending=False).get(run_id.encode())
            has_traces = self._buffer.header(TRACES)
        if not isinstance(data, bytes) or has_traces:
            return None
        if len(data) <= _MAX_KEPT_ROW:
            self._last_accepted = self._activation.version, run_id, data
        return RunRow.read(data)

    async def run_to_change(self, run_id: str) -> RunRow | None:
        """Return a run that the caller is about to change, or None if there is no such run.

        If `accepted_run` has just returned this run, and the actor has not changed since, that row is reused without a
        read of the store. The row would be out of date if another writer had changed the actor in the store. That does
        no harm, because the store would then refuse the commit of the caller's change.
        """
        kept, self._last_accepted = self._last_accepted, None
        if kept is not None and kept[:2] == (self._activation.version, run_id) and not self._buffer.has_pending:
            return RunRow.read(kept[2])
        return await self.run(run_id)

    def add(self, run: RunRow) -> None:
        """Save a new run, or an ended run that was reopened, and list it among the actor's unfinished runs.

        The run receives the signals that are sent from now on.
        """
        run.since = self.inbox.stop
        self.write(RUNS, {run.id.encode(): run.to_bytes()}, b"%d" % (_count_open(self._buffer) + 1))
        self.write(OPEN, {run.id.encode(): f"{run.uid} {run.since}".encode()})
        if run.key:
            self.write(KEYS, {key_row(run.key): run.id.encode()})

    def save_trace(self, run: RunRow) -> None:
        """Save the tracing context (`traceparent`) of a new run, in a row of its own."""
        self.write(TRACES, {run.id.encode(): f"{run.uid} {run.trace}".encode()})

    def save(self, run: RunRow) -> None:
        """Save the changed row of an open run. If the change ends the run, remove the run from the open runs."""
        has_ended = run.status in ENDED
        still_open = _count_open(self._buffer)
        if has_ended:
            still_open -= 1
        key = run.id.encode()
        has_failed = run.status is RunState.FAILED
        if has_ended and not still_open and (has_failed or self.may_have_failed):
            self.write(RUNS, {key: run.to_bytes()}, _NONE_OPEN)
            self.write(OPEN, {key: None}, _IN_USE + key if has_failed else _IN_USE)
            return
        self.write(RUNS, {key: run.to_bytes()}, b"%d" % still_open)
        if has_ended:
            self.write(OPEN, {key: None})

    @property
    def may_have_failed(self) -> bool:
        """Whether a run or a step of the actor has ever failed."""
        return bool(self._buffer.header(FAILURES))

    @property
    def last_failure(self) -> str | None:
        """The id of the run that has ended last, if it has failed and no run is open; otherwise "".

        It is None if only the runs' rows can tell, because release 0.16.0 has ended that run.
        """
        if not self.may_have_failed or _count_open(self._buffer):
            return ""
        if self._buffer.header(RUNS) != _NONE_OPEN:
            return None
        return (self._buffer.header(OPEN) or b"").removeprefix(_IN_USE).decode()

    async def rename(self, run: RunRow, new_id: str) -> None:
        """Give an ended run another id. Its steps, signals and failures are keyed by its uid, so they stay in place."""
        old_key = run.id.encode()
        if run.key and await self.run_of_key(run.key) == run:
            self.write(KEYS, {key_row(run.key): new_id.encode()})
        run.id = new_id
        self.write(RUNS, {old_key: None, new_id.encode(): run.to_bytes()})
        if run.trace:
            self.write(TRACES, {old_key: None})
            self.save_trace(run)

    async def claim_ids(self, run: RunRow) -> AsyncIterator[str]:
        """Yield the ids of a run's slot requests.

        A run makes a slot request when it directly calls a workflow that has a queue. The request is a row that waits
        for a slot of that queue, or holds the slot, on behalf of the call.
        """
        prefix = (run.uid + CLAIM).encode()
        async for key, _ in self.reader(RUNS).scan(prefix, after(prefix)):
            yield key.decode()

    def drop_claim(self, claim: RunRow) -> None:
        """Delete the row of a slot request.

        A run makes a slot request when it directly calls a workflow that has a queue. The request waits for a slot of
        that queue on behalf of the call.
        """
        self.write(RUNS, {claim.id.encode(): None})

    async def purge(self, run: RunRow) -> bool:
        """Delete one batch of a run's obsolete rows, and return True if none are left.

        All rows of an ended run are obsolete. Of an open run, only the rows from before it last started over are.
        """
        start = bytes.fromhex(run.uid)
        has_ended = run.status in ENDED
        if has_ended:
            ends = {STEPS: after(start), SIGNALS: after(start)}
        else:
            ends = {STEPS: _step_key(run.uid, run.first), SIGNALS: start + b"\1"}
        if self._buffer.header(FAILURES):
            ends[FAILURES] = after(start) if has_ended else run_failure_key(run)
        for space, end in ends.items():
            keys = [key async for key, _ in self.reader(space).scan(start, end, limit=PAGE_ITEMS)]
            if keys:
                self.write(space, dict.fromkeys(keys))
            if len(keys) == PAGE_ITEMS:
                return False
        if has_ended:
            if run.key and await self.run_of_key(run.key) == run:
                self.write(KEYS, {key_row(run.key): None})
            if run.trace:
                self.write(TRACES, {run.id.encode(): None})
            self.write(RUNS, {run.id.encode(): None})
        return True

    async def is_all_gone(self) -> bool:
        """Return whether the actor has no runs left, and also no rows that are unrelated to runs.

        The rows of a durable collection are an example of such unrelated rows.
        """
        if {*self._buffer.names()} - OF_RUNS:
            return False
        return not await self.has_runs()

    async def has_runs(self) -> bool:
        """Return whether the actor has a run, open or ended, that has not expired."""
        return bool([key async for key, _ in self.reader(RUNS).scan(b"", None, limit=1)])

    async def schedule(self, method: str) -> Any:
        """Return the JSON value that `save_schedule` has saved for a workflow, or None."""
        return json.loads(await self.reader(SCHEDULES).get(method.encode()) or "null")

    def save_schedule(self, method: str, row: list[Any]) -> None:
        """Save the progress of a workflow's schedule, as a JSON array."""
        self.write(SCHEDULES, {method.encode(): to_json(row).encode()})

    # ------------------------------------------------------------ steps

    async def steps(self, run: RunRow) -> list[StepRow]:
        """Return a run's steps since it last started over, in order."""
        return [StepRow.read(data) async for _, data in self.reader(STEPS).scan(*steps_range(run))]

    async def step(self, run: RunRow, number: int) -> StepRow | None:
        """Return the run's step row with this number, or None."""
        data = await self.reader(STEPS).get(_step_key(run.uid, number))
        return None if data is None else StepRow.read(data)

    def save_step(self, run: RunRow, step: StepRow, replaced: StepRow | None) -> None:
        """Save a step's row in place of `replaced`, the step's previous row if it had one.

        Rows are stored by step number. So if the step's number has changed, the previous row is deleted.
        """
        self.save_steps(run, [(step, replaced)])

    def save_steps(self, run: RunRow, steps: Iterable[tuple[StepRow, StepRow | None]]) -> None:
        """Save several steps of a run.

        Each item of `steps` is a pair (new row, previous row). The previous row is None if the step had no row yet.
        Rows are stored by step number. So if a step's number has changed, its previous row is deleted.
        """
        uid = bytes.fromhex(run.uid)
        rows: dict[bytes, bytes | None] = {}
        for step, replaced in steps:
            if replaced is not None and replaced.number != step.number:
                rows[uid + key_of_position(replaced.number)] = None
            rows[uid + key_of_position(step.number)] = step.to_bytes()
        self.write(STEPS, rows)

    def drop_step(self, run: RunRow, step: StepRow) -> None:
        """Delete the saved row of one step of a run."""
        self.write(STEPS, {_step_key(run.uid, step.number): None})

    # ------------------------------------------------------------ failures

    def save_run_failure(self, run: RunRow, failure: Failure) -> None:
        """Save the exception that has ended a run."""
        self.write(FAILURES, {run_failure_key(run): failure.to_bytes()})

    def save_step_failure(self, run: RunRow, step: StepRow, failure: Failure) -> None:
        """Save a step's failed attempt. It may overwrite an earlier attempt, since a step keeps only a few."""
        self.write(FAILURES, {step_failure_key(run, step, failure): failure.to_bytes()})

    # ------------------------------------------------------------ signals

    @property
    def inbox(self) -> range:
        """The range of the inbox positions whose signals have not been copied to all their runs yet."""
        return positions_in(self._buffer.header(INBOX))

    @property
    def may_have_signals(self) -> bool:
        """Whether a run of the actor has ever got a signal."""
        return bool(self._buffer.header(SIGNALS))

    def send(self, signal: Signal) -> None:
        """Append a signal to the actor's inbox, from which `distribute` later copies it to the receiving runs."""
        with self._buffer.lock:
            inbox = self.inbox
            header = list_header(inbox.start, inbox.stop + 1)
            self.write(INBOX, {key_of_position(inbox.stop): signal.to_bytes()}, header)

    async def distribute(self, max_rows: int) -> AsyncIterator[tuple[str, str]]:
        """Deliver the signals in the actor's inbox, by saving a copy of each signal for each run that receives it.

        Stop after about `max_rows` rows have been written.

        Yields:
            The run's id and the signal's name, for each copy that a run can read now.
        """
        rows_left = max_rows
        while rows_left > 0:
            inbox = self.inbox
            if not inbox:
                return
            key = key_of_position(inbox.start)
            signal = Signal.read(cast(bytes, await self.reader(INBOX).get(key)))
            weight = 1 + len(signal.value) // _CHARACTERS_PER_ROW
            if signal.run:
                start = signal.run.encode()
                end = start + b"\0"
            else:
                start = signal.reached.encode() + b"\0"
                end = None
            page_size = max(2, rows_left // weight)
            runs = [row async for row in self.reader(OPEN).scan(start, end, limit=page_size)]
            has_receiver = False
            for run_id, value in runs:
                uid, since = value.decode().split()
                if int(since) <= inbox.start:
                    has_receiver = True
                    self._copy(signal, key, uid)
                    yield run_id.decode(), signal.name
            failed = None if has_receiver else await self._failed_receiver(signal)
            if failed is not None:
                self._copy(signal, key, failed.uid)
                if failed.status not in ENDED:
                    yield failed.id, signal.name
            rows_left -= weight * max(1, len(runs))
            if len(runs) == page_size:
                signal.reached = runs[-1][0].decode()
                self.write(INBOX, {key: signal.to_bytes()})
            else:
                self.write(INBOX, {key: None}, list_header(inbox.start + 1, inbox.stop))

    def _copy(self, signal: Signal, position: bytes, uid: str) -> None:
        self.write(SIGNALS, {_signals_prefix(uid, signal.name) + position: signal.to_bytes()})

    async def _failed_receiver(self, signal: Signal) -> RunRow | None:
        """Return the run that a user's signal names, if it has failed, or was retried after the signal was sent."""
        if not signal.run or signal.name.startswith(INTERNAL) or not self.may_have_failed:
            return None
        run = await self.run(signal.run)
        if run is None:
            return None
        is_retried = bool(run.retried) and run.status not in ENDED
        return run if is_retried or run.status is RunState.FAILED else None

    async def cancel(self, run: RunRow, came: int) -> None:
        """Save the signal that cancels a run.

        Other signals first go into the actor's inbox, and are copied to their runs later. This signal is saved directly
        for the run.

        Args:
            run: the run to cancel.
            came: when the request arrived, in Unix milliseconds. Of several cancellations, the earliest time is kept.
        """
        earlier = await self.first_signal(run, CANCEL)
        if earlier is not None:
            came = min(came, earlier.signal.at)
        signal = Signal(CANCEL, "null", came)
        self.write(SIGNALS, {_signals_prefix(run.uid, CANCEL) + key_of_position(0): signal.to_bytes()})

    async def is_cancelled(self, run: RunRow) -> bool:
        """Return whether a run was asked to cancel, whether or not its code has received that request yet."""
        if await self.first_signal(run, CANCEL):
            return True
        return any(row.kind is StepKind.CANCEL for row in await self.steps(run))

    async def first_signal(self, run: RunRow, name: str) -> ReceivedSignal | None:
        """Return the run's oldest unconsumed signal with this name, or None."""
        prefix = _signals_prefix(run.uid, name)
        rows = [row async for row in self.reader(SIGNALS).scan(prefix, after(prefix), limit=1)]
        if not rows:
            return None
        key, data = rows[0]
        return ReceivedSignal(key, Signal.read(data))

    def take_signal(self, key: bytes) -> None:
        """Remove a signal from a run's unconsumed signals. `key` is the key of the signal's row."""
        self.write(SIGNALS, {key: None})
