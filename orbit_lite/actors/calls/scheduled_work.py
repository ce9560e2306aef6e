"""Keeps the retry of a scheduled call from repeating the calls that have changed other actors.

When the method fails, the results of those calls are saved in the scheduled call's row, since a retry may come long
after the callees have forgotten their answers. A retry gets such a result in place of the call. The same holds for each
method that the scheduled call reaches, on any node, since that method may be the one that fails.

A call that has changed nothing is made again, so that a retry sees what is new. A call with other arguments is
another call.

A saved result must not stand for a change that is gone, such as a debit after its refund. So calls are made again if
the attempt has put their actor's state back, or if its cleanup code has changed that actor. Any other later change of
the actor shows only when a successful retry leaves it out; see `retry_path`.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import ChainMap
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary

from orbit_lite.actors.call import ActorCall, Stage
from orbit_lite.actors.calls.cell import Cell, Surroundings
from orbit_lite.actors.calls.retry_path import RetryPath, Try, items_of, unnamed_repeats
from orbit_lite.actors.calls.routing import Moved
from orbit_lite.actors.calls.saved_calls import ALL, NO_ITEM, WIDE, SavedCall, SavedCalls, digest
from orbit_lite.actors.effects import REACH_SIZE, Effect, OwnChange, effect_of, listed_actors, wide_mark
from orbit_lite.actors.idempotency import call_digest
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.actors.model.json_values import parse_result, render_json
from orbit_lite.actors.queries.query import Found, Search
from orbit_lite.actors.store.answers import failure_in
from orbit_lite.actors.system_methods import CHECK
from orbit_lite.actors.threads import current_job
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments, split_stamps
from orbit_lite.errors import Executed, InvocationFailed, OrbitError, quote
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import TOO_MANY_CALLS, LaterCall, Records, delivery_of

_log = logging.getLogger("orbit_lite.records")

#: Seconds for which a failed call's error waits until its calls are saved, and between two tries to save them.
_PAUSE: Final = 1.0
_PUT_BACK: Final = (Effect.OWN_UNDO, Effect.SHARED_UNDO)


class JobLaunch(NamedTuple):
    """The launch of a job. If the user has chosen no id, the key of its actor is random, and differs in a retry."""

    actor: AddressableReference
    has_random_key: bool


#: The launch of a job that the running code awaits.
current_job_launch: ContextVar[JobLaunch | None] = ContextVar("orbit_lite.job_launch", default=None)


class _Changes(NamedTuple):
    """The changes that a scheduled call has made to an actor, and has not undone.

    Attributes:
        before: the hash of the state before the first of them.
        callers: the paths of the methods whose calls have made them.
    """

    delivery: tuple[int, int]
    before: int
    callers: set[str]


class ScheduledWork:
    """Runs the methods that scheduled calls reach on this node, and saves the calls of those that fail.

    Attributes:
        may_save: returns whether all members read saved calls.
    """

    def __init__(self, shared: Surroundings) -> None:
        self.may_save: Callable[[], bool] = lambda: True
        self._shared = shared
        #: By the number and the due time of a scheduled call, the calls that its row does not have yet.
        self._unsaved: dict[tuple[int, int], list[_MadeCalls]] = {}
        #: For each actor, the changes by the last scheduled call that has changed it.
        self._changes = WeakKeyDictionary[Cell, _Changes]()
        self._running: dict[ActorCall | None, _MadeCalls] = {}

    async def run(self, cell: Cell, call: ActorCall, serve: Callable[[], Awaitable[Any]], *, gives_text: bool) -> Any:
        """Return the result of `serve()`, which runs a call that is a scheduled call or comes from one."""
        attempt, _, path = call.id.partition(".")
        delivery = delivery_of(attempt)
        records = self._shared.records
        if delivery is None or records is None or not _has_code(cell, call):
            return await serve()
        is_retry = not attempt.endswith("/0")
        place = f"{path} {_digest_of(call)}" if path else ""
        made = _MadeCalls(records, delivery, place, is_retry=is_retry, unsaved=self._unsaved)
        if is_retry:
            await _check_earlier_attempts(made, cell, call)
        self._running[call] = made
        call.mark = Effect.ANY
        call.intercept = made.make
        call.before_commit = partial(self._before_commit, cell, call, made, path.rpartition(".")[0])
        try:
            result = await serve()
            if saves_nothing := call.is_reading or cell.actor_type.state is None:
                made.stop_for(call, made.objection(call))
        except BaseException as error:
            made.note_failure(call, error)
            is_done = call.has_counted and not path  # a scheduled call is not retried after its own transaction
            if made.has_news and not is_done and self.may_save():
                task = self._save_soon(delivery, made)
                if isinstance(error, Exception):  # so that a drain waits for it
                    await asyncio.wait([task], timeout=_PAUSE)
            raise
        finally:
            call.intercept = call.before_commit = None
            del self._running[call]
        if saves_nothing:
            call.mark = Effect.NONE
        if made.has_changed_others or call.has_counted:
            call.mark = wide_mark(made.reach(call), has_undone=made.has_undone_for_others)
        return result + call.mark if gives_text and path else result

    async def note_query(self, caller: ActorCall | None, search: Search, found: Found) -> None:
        """Count the first page of a query as a read of the method that has asked for it."""
        if (made := self._running.get(caller)) is not None and not search.after:
            fields = [(one.field, one.comparison) for one in search.conditions]  # their values may be fresh times
            actors = [actor_to_text(match.actor) for match in found.matches]
            await made.note_query(digest(f"{search.actor_type} {fields}"), f"{found.count} {actors}")

    def _before_commit(
        self, cell: Cell, call: ActorCall, made: _MadeCalls, caller: str, change: OwnChange
    ) -> LaterCall | None:
        """Return a call to save with the changes of a durable actor's method, if an operator must check its work.

        Its other effects have happened, so the method does not fail for that. Raises InvocationFailed if it has
        deleted its actor, which can then keep no call.
        """
        objection = made.objection(call)
        if change.after is None:
            made.stop_for(call, objection)
        self._note_change(cell, call, made, caller, change)
        if not objection:
            return None
        reason = f"{call.method} has succeeded, but {objection}"
        name = f"check-{made.delivery[0]}-{digest(reason)[:6]}"
        _log.error("%s parks the call %s: %s", quote(str(call.reference)), name, reason)
        return LaterCall(name, call.reference, CHECK, render_arguments([reason]), made.delivery[1])

    def _note_change(self, cell: Cell, call: ActorCall, made: _MadeCalls, caller: str, change: OwnChange) -> None:
        if change.before == change.after and not change.has_written:
            call.mark = Effect.NONE
            return
        call.mark = Effect.OWN
        changes = self._changes.get(cell)
        if changes is None or changes.delivery != made.delivery:
            changes = self._changes[cell] = _Changes(made.delivery, hash(change.before), set())
        changes.callers.add(caller)
        if change.before != change.after and changes.before == hash(change.after):
            del self._changes[cell]
            call.mark = Effect.OWN_UNDO if len(changes.callers) == 1 else Effect.SHARED_UNDO
        if change.has_scheduled:
            call.mark = wide_mark([digest(call.reference)[:REACH_SIZE]], has_undone=False)

    def _save_soon(self, delivery: tuple[int, int], made: _MadeCalls) -> asyncio.Task[None]:
        def forget(_: object) -> None:
            made.is_complete.set()  # also if the task was cancelled
            unsaved.remove(made)
            if not unsaved:
                del self._unsaved[delivery]

        task = self._shared.spawn(made.save(), f"save the calls of scheduled call {delivery[0]}")
        unsaved = self._unsaved.setdefault(delivery, [])
        unsaved.append(made)
        task.add_done_callback(forget)
        return task


@dataclass(slots=True, eq=False)
class _Sent:
    """A call that may have changed an actor.

    Attributes:
        key: the same for equal calls of one method.
        position: its number among the method's calls.
        ended: is done once the call has returned or raised.
        handled: the exception that the method was handling when it made the call.
        is_cleanup: whether the method has failed with that exception.
        result: the result as JSON text, with the mark of its effect; empty while there is no reply.
    """

    call: ActorCall
    key: str
    position: int
    ended: asyncio.Future[None]
    handled: BaseException | None
    is_cleanup: bool = False
    result: str = ""

    @property
    def effect(self) -> Effect:
        return effect_of(self.call.mark)

    def saved(self, result: str, item: str = NO_ITEM) -> SavedCall:
        return SavedCall(
            self.position,
            digest(self.call.reference),
            digest(f"{self.call.reference.addressable_type}.{self.call.method}")[:REACH_SIZE],
            item,
            result,
        )


class _MadeCalls:
    """The calls that one method makes in one attempt at a scheduled call.

    Args:
        delivery: the number and the due time of the scheduled call.
        place: tells the method from the others that the attempt reaches.
        unsaved: the calls of failed methods that are still being saved.
    """

    def __init__(
        self,
        records: Records,
        delivery: tuple[int, int],
        place: str,
        *,
        is_retry: bool,
        unsaved: Mapping[tuple[int, int], list[_MadeCalls]],
    ) -> None:
        self._records = records
        self.delivery = delivery
        self._place = place
        self._is_retry = is_retry
        self._unsaved = unsaved
        self._loading = asyncio.Lock()
        #: The next time of a repeating call, which tells its rounds apart.
        self.round = 0
        self._earlier = SavedCalls({}, place)
        self._is_loaded = self._are_too_many = False
        self._count = 0
        self._path = RetryPath()
        #: By position, the calls that were no reads, and those among them that have changed an actor or were skipped.
        self._tries: dict[int, Try] = {}
        self._succeeded: set[int] = set()
        #: For each task or thread, the key of its last call that has named an item.
        self._items: dict[Hashable, str] = {}
        #: The reads, and the turns of the loop while no call was under way; and the callback that counts such a turn.
        self._pauses = self._under_way = 0
        self._next_pause: asyncio.Handle | None = None
        #: The actors of the jobs that the method has launched, and those whose jobs it has seen fail.
        self._jobs: set[AddressableReference] = set()
        self._failed_jobs: set[AddressableReference] = set()
        #: The exception that the method's caller is handling, if both run in one task.
        self._outer_error = sys.exception()
        self._sent: dict[_Sent, None] = {}
        #: Why the method must not run again.
        self._stop = ""
        #: What a failed method adds to the row, once `is_complete` is set.
        self.entries: dict[str, str] = {}
        self.is_complete = asyncio.Event()

    @property
    def has_changed_others(self) -> bool:
        """Whether a call of the method may have changed an actor, in this attempt or in an earlier one."""
        return bool(self._sent or self._path.skipped)

    @property
    def has_undone_for_others(self) -> bool:
        """Whether a call has put back a state that other methods had changed."""
        return any(sent.effect in (Effect.SHARED_UNDO, Effect.ANY_UNDO) for sent in self._sent)

    @property
    def has_news(self) -> bool:
        """Whether the row must change if this attempt fails."""
        return bool(self._sent or self._failed_jobs or self._stop or self._repeats())

    def reach(self, call: ActorCall) -> set[str] | None:
        """Return the shortened digests of the actors that a method which has returned has changed; None if unknown."""
        calls = [*self._path.skipped, *(sent.saved(sent.result) for sent in self._sent)]
        if call.has_counted or not all(saved.has_known_reach for saved in calls):
            return None
        own = set() if call.mark == Effect.NONE else {digest(call.reference)[:REACH_SIZE]}
        put_back = [sent.saved(sent.result).reach for sent in self._sent if sent.effect is Effect.OWN_UNDO]
        actors = own.union(*(saved.reach for saved in calls))
        return actors.difference(*put_back) or actors

    def note_failure(self, call: ActorCall, error: BaseException) -> None:
        """Mark the calls that the method has made while it handled `error`, or an exception that has led to that."""
        if call.has_counted:
            self._stop = "it has failed after a transaction of it had committed, so a retry does not run it again"
        chain: set[int] = set()
        link: BaseException | None = error
        while link is not None and link is not self._outer_error and id(link) not in chain:
            chain.add(id(link))
            link = link.__context__ or link.__cause__
        for sent in self._sent:
            sent.is_cleanup = id(sent.handled) in chain

    async def refuse_if_stopped(self, call: ActorCall) -> None:
        """Raise InvocationFailed if an earlier attempt has found that the method must not run again."""
        if reason := (await self._load()).stop:
            raise InvocationFailed.of(call.method, call.reference.addressable_type, reason)

    def stop_for(self, call: ActorCall, reason: str) -> None:
        """Raise InvocationFailed, now and in each later attempt, unless `reason` is empty."""
        if reason:
            self._stop = reason
            call.refused = InvocationFailed.of(call.method, call.reference.addressable_type, reason)
            raise call.refused

    def objection(self, call: ActorCall) -> str:
        """Return why a method that has returned may have relied on a saved result that does not hold, or empty text."""
        left_out = self._earlier.left_out()
        objection = self._earlier.doubt if left_out else ""
        if objection or not self._path.skipped:
            return objection
        objection = self._path.objection(left_out)
        if not objection and self._path.is_in_doubt(left_out):
            _log.warning(
                "the retry of %s.%s has skipped a call, and left out another call of a failed attempt. Check its "
                "effects: that call may have undone the skipped one, or the skipped one was for another item",
                quote(str(call.reference)),
                call.method,
            )
        return objection

    async def note_query(self, key: str, answer: str) -> None:
        """Record the answer to a query."""
        await self._load()
        self._note_read(key, self._count, "", answer)

    def _note_read(self, key: str, position: int, actor: str, answer: str) -> None:
        self._path.has_read = True
        self._count_pause()  # an actor without state may have done outside work
        if self._earlier.note_read(key, position, answer):
            self._path.note_news(actor)

    async def make(self, call: ActorCall, send: Callable[[], Awaitable[Json]]) -> Json:
        """Return the result that an earlier attempt has got for this call, or else make the call by `send`."""
        if self._next_pause is not None:
            self._next_pause.cancel()
        self._under_way += 1
        try:
            return await self._make(call, send)
        finally:
            self._under_way -= 1
            if not self._under_way:
                self._next_pause = asyncio.get_running_loop().call_soon(self._count_pause)

    def _count_pause(self) -> None:
        self._pauses += 1

    async def _make(self, call: ActorCall, send: Callable[[], Awaitable[Json]]) -> Json:
        if call.method.endswith(("$status", "$wait")):
            view = await send()
            if call.reference in self._jobs and _field(view, "status") == "failed":
                self._failed_jobs.add(call.reference)
            return view
        call.identify()  # also if it is skipped, so that the later calls keep their ids
        actor = call.reference
        launch = current_job_launch.get()
        is_job = launch is not None and launch.actor == actor
        has_random_key = launch == (actor, True)
        callee = actor.addressable_type if has_random_key else actor_to_text(actor)
        key = digest(f"{callee} {_digest_of(call, has_random_id=has_random_key)}")
        earlier = await self._load()
        task = current_job.get() or asyncio.current_task()
        item = self._items.get(task, NO_ITEM)
        saved = earlier.take(key, item)
        if key not in earlier.repeated:
            self._items[task] = key
        self._count += 1
        self._tries[self._count] = Try(key, self._count, self._pauses, task)
        if saved and has_random_key:
            actor = AddressableReference.of(callee, _field(parse_result(saved.result), "id"))
        if is_job:
            self._jobs.add(actor)
        if saved:
            self._path.note_skip(key, saved, actor)
            self._succeeded.add(self._count)
            return parse_result(saved.result)
        self._path.note_contact([digest(actor)])
        if self._are_too_many:
            raise InvocationFailed.because(
                "an earlier attempt has made too many calls to save, so a retry might repeat them: schedule it again"
            )
        sent = _Sent(call, key, self._count, asyncio.get_running_loop().create_future(), sys.exception())
        self._sent[sent] = None
        try:
            value = await send()
        except OrbitError as error:
            if error.executed is not Executed.MAYBE:
                del self._sent[sent]
            raise
        else:
            if sent.effect is Effect.NONE:
                self._note_read(key, sent.position, digest(actor), render_json(value, "the result"))
                del self._sent[sent], self._tries[sent.position]
                self._items[task] = item
            else:
                sent.result = render_json(value, "the result") + call.mark
                self._succeeded.add(sent.position)
                self._path.note_change(key)
                self._path.note_contact(listed_actors(call.mark))
            return value
        finally:
            sent.ended.set_result(None)

    async def save(self) -> None:
        """Add the calls of this attempt to the scheduled call's row, once they have ended. It outlasts an outage."""
        while under_way := [sent.ended for sent in self._sent if not sent.ended.done()]:
            await asyncio.wait(under_way)
        while True:
            try:
                if not self.is_complete.is_set():
                    await self._load()
                    self.entries = await self._collect()
                    self.is_complete.set()
                await self._records.add_made_calls(*self.delivery, self.round, self.entries)
            except OrbitError as error:
                _log.debug("the calls of scheduled call %d are not saved yet: %s", self.delivery[0], error)
                await asyncio.sleep(_PAUSE)
            else:
                return

    async def _collect(self) -> dict[str, str]:
        """Return the new entries for the row. If a reply was lost, the callee's saved answer takes its place."""
        records = self._records
        if not all(sent.result for sent in self._sent):
            await records.read([], is_fresh=True)
        calls = []
        items = items_of(self._tries.values(), self._earlier.repeated)
        undone = {digest(actor) for actor in self._failed_jobs}
        last = {sent.call.reference: sent for sent in self._sent}
        for sent in self._sent:
            call = sent.call
            result = sent.result or await records.answer(call.reference, call.id)
            if not result or failure_in(result) is not None:
                continue
            saved = sent.saved(result, items[sent.position])
            calls.append((sent.key, saved))
            is_put_back = sent.effect in _PUT_BACK and last[call.reference].effect in _PUT_BACK
            if sent.is_cleanup or is_put_back or sent.effect is Effect.ANY_UNDO:
                undone.add(ALL if saved.is_wide else saved.actor)
                if sent.effect is not Effect.OWN_UNDO:  # it may have undone what a wide call has changed there
                    undone.add(WIDE)
        if undone:  # the methods that this one has called may have saved undos since it began
            _, entries = await records.made_calls(*self.delivery, is_retry=True)
            self._earlier.note_undos(entries)
        repeats = self._repeats()
        self._earlier.drop(repeats)
        if actors := {str(sent.call.reference) for sent in self._sent if sent.key in repeats}:
            _log.warning(
                "the retry of scheduled call %d will repeat equal calls of %s, since nothing tells them apart. "
                "If they must not be repeated, pass each an id of its own",
                self.delivery[0],
                quote(", ".join(sorted(actors))),
            )
        doubt = self._path.lasting_objection(self._earlier.left_out()) if self._path.has_gone_on else ""
        return self._earlier.news([call for call in calls if call[0] not in repeats], sorted(undone), self._stop, doubt)

    def _repeats(self) -> set[str]:
        return unnamed_repeats(self._tries.values(), self._succeeded)

    async def _load(self) -> SavedCalls:
        async with self._loading:
            if not self._is_loaded:
                # Only this method's earlier attempts matter. Its callers and later attempts may be waiting for it.
                earlier = takewhile(lambda other: other is not self, self._unsaved.get(self.delivery, ()))
                unsaved = [other for other in earlier if other._place == self._place]  # noqa: SLF001
                for other in unsaved:
                    await other.is_complete.wait()
                self.round, saved = await self._records.made_calls(*self.delivery, is_retry=self._is_retry)
                newer = [one.entries for one in reversed(unsaved) if one.round == self.round]
                self._earlier = SavedCalls(ChainMap(*newer, dict(saved)), self._place)
                self._is_loaded, self._are_too_many = True, TOO_MANY_CALLS in saved
            return self._earlier


async def _check_earlier_attempts(made: _MadeCalls, cell: Cell, call: ActorCall) -> None:
    """Await `made.refuse_if_stopped` within the call's time limit. Raises Moved if the cell has ended meanwhile."""
    call.enter(Stage.SEEKING)
    try:
        await made.refuse_if_stopped(call)
        if cell.mailbox.state is MailboxState.CLOSED or not cell.may_run():
            raise Moved(f"{quote(str(cell.reference))} has left meanwhile")
    except BaseException as error:
        cell.lifecycle.close_unused()
        if call.was_cut() and call.ending is not None:
            raise call.ending from error
        raise


def _has_code(cell: Cell, call: ActorCall) -> bool:
    """Return whether a call may run a user's method, as opposed to only the library's work on runs and queues."""
    methods = cell.shared.hooks.system_methods
    if call.reference.addressable_type in methods.built_in_types:
        return False
    if call.method not in cell.system_methods:
        return True
    text = call.arguments
    if isinstance(text, tuple):
        return False
    return text.startswith(methods.wrapping) if isinstance(text, str) else text.startswith(methods.wrapping.encode())


def _digest_of(call: ActorCall, *, has_random_id: bool = False) -> str:
    text = render_arguments(call.arguments) if isinstance(call.arguments, tuple) else call.arguments
    if call.method.endswith("$start"):  # the names of a run's arguments may change with a deploy
        run_id, arguments, *options = parse_arguments(text)
        text = render_arguments([None if has_random_id else run_id, split_stamps(str(arguments))[0], *options])
    return call_digest(call.method, text)


def _field(view: Json, name: str) -> str:
    """Return a field of the reply to a request about a run."""
    return cast(dict[str, str], view)[name]
