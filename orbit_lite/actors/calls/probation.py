"""Keeps a call that crashes or blocks nodes from being retried on one node after another.

A first attempt costs nothing extra. An attempt that follows a lost attempt is *on probation*:

- Before it runs, it saves an *attempt record* in the cluster's store, which names the incarnation (this start) of its
  process. Attempt records are the results of transactions without changes, so every store keeps them for ten minutes.
- While its code runs, a file names it. So after a crash the next incarnation knows which call to blame, and that the
  calls which were only waiting are innocent.
- If it ends without harm, it saves a second attempt record that says so. Until then, the first record is *open*.

An attempt that finds an open record asks the node in that record for its verdict. It is refused if the verdict is
guilty, and also if no verdict comes, because then nobody can tell. For a scheduled call, only that attempt is refused:
`scheduled.crashes` reads the reason, and decides whether the call is tried again.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import secrets
import types
from collections.abc import Awaitable, Callable, Container, Coroutine, Generator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from orbit_lite._base.runtime.futures import Batched
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.actors.call import ActorCall, Stage
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.idempotency import is_from_key
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.errors import CommitRefused, Executed, InvocationFailed, OrbitError, quote
from orbit_lite.model import AddressableReference, Attempt, NodeId
from orbit_lite.model.records import ChangeSet, Records, delivery_of, is_scheduled
from orbit_lite.model.retries import GIVEN_UP

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: Seconds to wait for a verdict, in which a supervisor restarts the node, and between two questions.
_PATIENCE, _PAUSE = 20.0, 0.25
#: A call is refused whatever the verdicts say once so many other incarnations in a row have left its record open: a
#: task of the call may be to blame. An open record of this incarnation belongs to an attempt that still waits or runs.
_MOST_OPEN = 3
#: The same limit, counting also the incarnations in which the call queued behind others, and may only have waited.
_MOST_BEHIND = 10
#: A call that runs so many seconds without an `await` is to blame if the lease has ended meanwhile.
_LONG_STEP = 0.5
#: How many incarnations, and how many guilty calls, a node remembers.
_KEPT = 100


class _AttemptRecord(NamedTuple):
    """Identifies an attempt record: a saved note that an attempt of a call has begun or ended.

    Only calls that are suspected of crashing nodes save such records. Each record is saved by a small transaction.

    Attributes:
        key: identifies the call. It is the same for all attempts of the call.
        number: the position of this record among the call's records.
        begun: the log index at which that transaction counts as begun (`ChangeSet.begun`). At this index, the node saw
            that the record did not exist yet.
    """

    key: str
    number: int
    begun: int

    @property
    def id(self) -> str:
        """The transaction id under which the record is saved.

        The record is stored as the result of a transaction that changes no actor.
        """
        return f"~{self.key}/{self.number}"


class Probation:
    """Watches the retried calls of one actor system, and refuses a call that has crashed or blocked a node.

    Call `load` before any other method.

    Args:
        node_id: this node.
        records: the store in which each watched attempt records its start and its end.
        ask: asks another node whether an attempt has harmed that node; see `verdict`. It may raise OrbitError.
        path: a file that names the watched calls while they run, so that they can be blamed after a crash. With None,
            the node knows nothing of them after a restart.
    """

    def __init__(
        self,
        node_id: NodeId,
        records: Records,
        ask: Callable[[NodeId, str, str], Awaitable[bool | None]],
        path: Path | None,
    ) -> None:
        self._node_id = node_id
        self._records = records
        self._ask = ask
        self._path = path
        self._incarnation = secrets.token_hex(8)
        self._incarnations = [self._incarnation]
        self._guilty: list[str] = []
        self._admitted: dict[ActorCall, _AttemptRecord] = {}
        self._running: dict[ActorCall, str] = {}
        self._blamed: set[ActorCall] = set()
        self._arriving: set[AddressableReference] = set()  # the actors for which an attempt record is being saved

    # ------------------------------------------------------------ evidence

    def load(self) -> None:
        """Read the crash history that this node's earlier processes have left in a file.

        The calls that were running when the last process ended count as guilty of its crash.
        """
        if self._path is not None:
            with suppress(OSError, ValueError, TypeError):  # without the file, nobody can tell
                self.inherit(*json.loads(self._path.read_bytes().partition(b"\n")[0]))

    def inherit(self, incarnations: list[str], guilty: list[str]) -> None:
        """Load the crash history that this node's previous process has left, as `evidence` returned it there.

        `incarnations` are the ids of the node's earlier processes, and `guilty` the ids of the calls blamed for harming
        them.
        """
        self._incarnations, self._guilty = [*incarnations[-_KEPT:], self._incarnation], [*guilty]

    def evidence(self) -> tuple[list[str], list[str]]:
        """Return what the node's next process must know about crashes, in case this process ends now.

        Returns:
            Two lists. The first has an id for each known start of the node's process. The second has the ids of the
            call attempts that are blamed for harming the node. It includes the watched attempts that are running now,
            because a crash at this moment would be blamed on them.
        """
        return self._incarnations, [*self._guilty[-_KEPT:], *list(self._running.values())]

    def _make_folder(self) -> None:
        if self._path is not None:
            with suppress(OSError):  # without the file, nobody can tell
                self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)

    def _write(self) -> None:
        """Write `evidence` to the file, for the next incarnation.

        The file survives a crash of the process without a sync. It is overwritten in place, which needs no free space.
        """
        if self._path is not None:
            line = json.dumps(self.evidence()) + "\n"
            with suppress(OSError), open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.write(line.encode())

    def verdict(self, incarnation: str, record_id: str) -> bool | None:
        """Return whether an attempt of a call has crashed a process of this node, or has made it lose its lease.

        Return None if this node does not know that process.

        Args:
            incarnation: the id of the process in which the attempt ran.
            record_id: the id of the record that the attempt saved before it ran.
        """
        return record_id in self._guilty if incarnation in self._incarnations else None

    def blame(self, call: ActorCall) -> None:
        """Record that a call is blocking the event loop. The watchdog's thread calls this.

        The blame also goes to the call whose method has made this call, and so on up the chain of callers. It is
        recorded only for the calls that this object watches.
        """
        if call in self._admitted:
            self._blamed.add(call)
            with suppress(KeyError):  # it has just ended
                self._note(call, is_running=True)
        if isinstance(caller := call.caller or call.parent, ActorCall):
            self.blame(caller)

    def _note(self, call: ActorCall, *, is_running: bool) -> None:
        if is_running != (call in self._running):
            if is_running:
                self._running[call] = self._admitted[call].id
            else:
                del self._running[call]
            self._write()

    # ------------------------------------------------------------ before an attempt

    def is_due(self, call: ActorCall, cell: Cell, idempotent: Container[str]) -> bool:
        """Return whether a retried call must be watched, because an earlier attempt may have crashed a node.

        If so, the caller must call `admit` before it runs the call.

        Args:
            idempotent: the paths of the methods whose retries always say `Attempt.AGAIN`.
        """
        if cell.shared.hooks.system_methods.only_waits(call.method):  # through any number of failures
            return False
        if call.reference.addressable_type in cell.shared.hooks.system_methods.built_in_types:
            return False
        if call.transaction is not None:  # a transaction that has lost the actor's node finds it newly activated
            return self._records.now() - (cell.loop.time() - cell.born) * 1000 > call.transaction.since
        if is_scheduled(call.id) or is_from_key(call.id):  # they and the calls that they make never say FIRST
            return call.attempt is Attempt.IF_DURABLE
        if call.is_accepted and call.attempt is Attempt.AGAIN:  # a step repeats it, and the step's run counts crashes
            return f"/{call.reference.addressable_type}/{call.method}" in idempotent
        return bool(call.id)

    async def admit(self, call: ActorCall, *, is_busy: bool = False) -> None:
        """Start to watch a call that may have crashed a node, and save a record of this attempt; `end` must follow.

        Raises:
            InvocationFailed: the call must not run, because an earlier attempt may have harmed a node.
            OrbitError: the store has failed, or the call was cut off.
        """
        call.enter(Stage.SEEKING)
        is_behind = call.is_accepted and (is_busy or call.reference in self._arriving)
        self._arriving.add(call.reference)
        try:
            self._admitted[call] = await self._admit(call, _key(call), is_behind)
        except BaseException as error:
            if call.was_cut() and call.ending is not None:
                raise call.ending from error
            if isinstance(error, OrbitError) and not isinstance(error, InvocationFailed):
                error.executed = Executed.NO
            raise
        finally:
            self._arriving.discard(call.reference)

    async def _admit(self, call: ActorCall, key: str, is_behind: bool) -> _AttemptRecord:
        # The incarnations of the last open records, each with whether the call was first in the queue there.
        number, incarnations = 0, dict[str, bool]()
        last_id, last = "", dict[str, str]()
        attempt = call.id if is_scheduled(call.id) else ""  # each attempt of a scheduled call has a new id
        while True:
            record = _AttemptRecord(key, number, self._records.index)
            if (known := await self._records.recall(record.id)) is not None:
                last_id, last, number = record.id, json.loads(known.result or "{}"), number + 1
                if "life" in last:
                    incarnations[last["life"]] = "behind" not in last
                elif "refused" not in last:  # after a rest, one more crash is enough for the next rest
                    incarnations = {}
            elif last.get("refused") == attempt and not await self._is_answered(call):
                refusal = _refusal(call, last["reason"])
                if not delivery_of(call.id):  # else `Deliveries` logs what becomes of the call
                    _log.error("%s: %s", call, refusal.reason)
                raise refusal
            elif "life" in last and (reason := await self._objection(call, last, last_id, incarnations)):
                await self._take(record, {"refused": attempt, "reason": reason})  # a late answer may still precede it
            else:
                self._make_folder()
                self._write()  # so that the next incarnation knows this one
                content = {"node": str(self._node_id), "life": self._incarnation}
                if await self._take(record, content | {"behind": ""} if is_behind else content):
                    return record

    def _leave(self, record: _AttemptRecord, content: dict[str, str]) -> Awaitable[None]:
        return self._records.commit(ChangeSet((), record.id, json.dumps(content), record.begun))

    async def _take(self, record: _AttemptRecord, content: dict[str, str]) -> bool:
        """Save a note that an attempt at a call has begun or ended. The call is suspected of crashing nodes.

        The notes of each call are numbered. Return False if another attempt has already saved a note with the number
        of `record`.
        """
        try:
            await asyncio.shield(future_of(self._leave(record, content)))
        except CommitRefused:
            if await self._records.recall(record.id) is None:
                raise
            return False
        except (OrbitError, asyncio.CancelledError):  # the record may be saved, although the call does not run
            self._leave(record._replace(number=record.number + 1), {})
            raise
        return True

    async def _is_answered(self, call: ActorCall) -> bool:
        """Return whether an earlier attempt at the call has saved its result or error, so that no rerun is needed."""
        return call.transaction is None and await self._records.answer(call.reference, call.id) is not None

    async def _objection(
        self, call: ActorCall, last: dict[str, str], record_id: str, incarnations: dict[str, bool]
    ) -> str:
        """Decide whether a call may run again, although its last attempt may have crashed a node.

        A crash is suspected because the store has a record that the attempt began, but no record of a harmless end.

        Returns:
            The reason for refusing the call, or "" if the call may run.
        """
        if await self._is_answered(call):
            return ""
        node, loop = NodeId.parse(last["node"]), asyncio.get_running_loop()
        end = loop.time() + min(_PATIENCE, (call.deadline - loop.time()) * 0.8)
        is_guilty = self.verdict(last["life"], record_id)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(end):
                while is_guilty is None:
                    try:
                        is_guilty = await self._ask(node, last["life"], record_id)
                        break
                    except OrbitError:
                        await asyncio.sleep(_PAUSE)
        if is_guilty:
            return f"after one attempt was lost, the next has blocked or ended node {node}"
        if is_guilty is None:
            return f"two attempts were lost, and node {node} cannot tell whether the call was the cause"
        lost = [came_first for incarnation, came_first in incarnations.items() if incarnation != self._incarnation]
        is_suspect = sum(lost) >= _MOST_OPEN or len(lost) >= _MOST_BEHIND
        return f"{len(lost) + 1} attempts were lost with their nodes" if is_suspect else ""

    # ------------------------------------------------------------ during and after an attempt

    @types.coroutine
    def watch(self, call: ActorCall, cell: Cell, work: Coroutine[Any, Any, _Result]) -> Generator[Any, Any, _Result]:
        """Await the coroutine of a call that is suspected of crashing nodes, and return its result.

        Whenever the call's code may be running, a file names the call, so that it can be blamed after a crash.
        """
        resume: Callable[[Any], Any] = work.send
        value: Any = None
        while True:
            self._note(call, is_running=True)
            began = monotonic()
            try:
                awaited = resume(value)
            except StopIteration as stop:
                result: _Result = stop.value
                return result
            finally:
                is_blamed = call in self._blamed or monotonic() - began >= _LONG_STEP
                if is_blamed and cell.epoch and not cell.may_run():
                    self._guilty = [*self._guilty[-_KEPT:], self._admitted[call].id]
                self._blamed.discard(call)
            is_activating = cell.actor_type.activates and cell.mailbox.state is MailboxState.ACTIVATING
            awaits_tasks = asyncio.isfuture(awaited) and type(awaited) not in (asyncio.Future, Wakeup, Batched)
            self._note(call, is_running=bool(call.jobs) or is_activating or awaits_tasks)
            try:
                resume, value = work.send, (yield awaited)
            except BaseException as error:  # noqa: BLE001  # the work gets it
                resume, value = work.throw, error

    def end(self, call: ActorCall) -> None:
        """Note that a call has ended. If it was suspected of crashing nodes and did no harm, save a record of that."""
        if call in self._admitted:
            self._note(call, is_running=False)
            self._blamed.discard(call)
            if (record := self._admitted.pop(call)).id not in self._guilty:
                self._leave(record._replace(number=record.number + 1), {})


def _key(call: ActorCall) -> str:
    """Return a digest that identifies a call, and is the same for all its attempts."""
    if call.transaction is not None:  # each attempt has new ids
        name = f"{call.transaction.since} {call.arguments!r}"
    elif is_scheduled(call.id):  # without the count of attempts
        delivery, _, nested = call.id.partition(".")
        name = f"{delivery.rpartition('/')[0]} {nested}"
    else:
        name = call.id
    return sha256(f"{call.reference!r} {call.method!r} {name!r}".encode()).hexdigest()[:32]


def _refusal(call: ActorCall, reason: str) -> InvocationFailed:
    error = InvocationFailed.of(quote(call.method), call.reference.addressable_type, f"{reason}, so {GIVEN_UP}")
    error.executed = Executed.MAYBE if call.transaction is None else Executed.NO  # a transaction's are rolled back
    return error
