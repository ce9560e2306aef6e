"""Runs programs with asyncio and the public API, as users would write them."""

from __future__ import annotations

import asyncio
import types
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import aclosing, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from orbit_lite.actors import ActorAccess, ActorContext, actor, read_only
from orbit_lite.actors.turns.unserved import Interrupted
from orbit_lite.errors import InternalError, OrbitError
from tests.simulators.actors.programs import contents, queries
from tests.simulators.actors.programs.contents import Changes, Contents, EarlierChanges
from tests.simulators.actors.programs.history import History, Place, Turn
from tests.simulators.actors.programs.model import Edit, Model, model_of
from tests.simulators.actors.programs.steps import PERFORMER, Step

#: Seconds for a call or a transaction: longer than a lease.
_PATIENCE = 5.0


class Failure(Exception):
    """The error that a random program raises on purpose."""


#: What programs raise, besides the errors of the cluster.
ERRORS = (Failure, TimeoutError, ExceptionGroup, asyncio.CancelledError)


@dataclass(slots=True)
class Stage:
    """The data that all random programs of a simulation run share.

    Attributes:
        moments: the history of the saved states. Each item maps all actors' keys to their states after one committed
            change. `Saved` fills this list.
        tasks: the tasks that the programs started and that have not ended.
    """

    history: History
    moments: list[dict[str, Changes]] = field(default_factory=list)
    tasks: dict[asyncio.Task[None], None] = field(default_factory=dict)


@actor(PERFORMER)
class Performer(Contents):
    """The actor that random programs call.

    Each method takes the number of a call that `History` has recorded, and runs the steps of that call. It returns a
    list. The first item is the number of the `Unit` that groups the method's changes. The other items are the numbers
    of all changes that the actor's state contains.
    """

    context: ActorContext

    def __init__(self, stage: Stage) -> None:
        self._stage = stage

    async def call(self, number: int) -> list[int]:
        call = self._stage.history.calls[number]
        steps = call.step.body
        if call.step.kind == "later" and len(call.turns) >= 2:
            steps = (Step("write"),)  # else one that always raises would be retried for hours
        with self._stage.history.turn(call) as turn:
            await self._interpreter(turn).sequence(Step("sequence", steps))
            return self._result(turn)

    async def stream(self, number: int) -> AsyncIterator[list[int]]:
        history = self._stage.history
        *parts, last = history.calls[number].step.body
        with history.turn(history.calls[number]) as turn:
            for part in parts:
                await self._interpreter(turn).sequence(part)
                result = self._result(turn)
                with history.yielding(turn):
                    yield result
            await self._interpreter(turn).sequence(last)

    @read_only
    async def read_only_call(self, number: int) -> list[int]:
        return await self.call(number)

    @read_only
    async def read_only_stream(self, number: int) -> AsyncIterator[list[int]]:
        values: Any = self.stream(number)
        async with aclosing(values):
            async for value in values:
                yield value

    def _interpreter(self, turn: Turn) -> Interpreter:
        return Interpreter(self._stage, self.context, Place(turn), self)

    def _result(self, turn: Turn) -> list[int]:
        # A method that looks at its state in the middle of its own transaction sees what may be rolled back.
        is_blind = turn.is_transacting or turn.call.step.key in self._stage.history.erasable
        return [turn.unit.number, *(() if is_blind else self.state.numbers)]


@actor(PERFORMER)
class EarlierPerformer(Performer):
    """`Performer` in an earlier version of the program, which has no indexes yet."""

    state: EarlierChanges  # type: ignore[assignment]


@dataclass(frozen=True, slots=True)
class Interpreter:
    """Runs the steps of a random program. It has one method for each kind of step.

    Attributes:
        access: the object through which the steps call actors: a node, a client, or the `ActorContext` of `performer`.
        performer: the actor in whose method the steps run, or None outside methods.
    """

    stage: Stage
    access: ActorAccess
    place: Place = field(default_factory=Place)
    performer: Any = None

    async def sequence(self, step: Step) -> None:
        """Run the steps of the body one after another."""
        for inner in step.body:
            await getattr(self, inner.kind)(inner)

    # ------------------------------------------------------------ actors

    async def write(self, step: Step) -> None:
        """Edit the running actor's state or collections as `step` describes, and record the edit as a change."""
        history, turn, kind = self.stage.history, self.place.turn, step.variant
        if kind == "slug" and turn is not None and turn.is_over:
            kind = ""  # nobody would hear of its refusal
        edit = Edit(kind, step.count, is_checked=not isinstance(self.performer, EarlierPerformer))
        try:
            with history.changing(self.place, edit=edit) as number:
                await contents.edit(self.performer, number, kind, step.count)
        except Exception as error:
            raise Failure from error

    async def look(self, step: Step) -> None:
        """Read from one of the actor's collections, and check the result.

        The actor's state lists the changes made so far. The result must be what those changes would produce.
        """
        history, turn = self.stage.history, self.place.turn

        def check(found: object, read: Callable[[Model], object]) -> None:
            if turn is not None and not turn.is_tainted and hasattr(self.performer, "state"):
                numbers = self.performer.state.numbers
                history.compare("contents", f"{step} after {numbers}", found, [read(model_of(numbers, history.edits))])

        await contents.look(self.performer, step.variant, step.count, check)

    async def find(self, step: Step) -> None:
        """Run a query, and check that its result matches the saved states at some moment while it ran."""
        moments, first = self.stage.moments, len(self.stage.moments) - 1
        found, query = await queries.ask(partial(self.access.find, Performer), step.variant, step.count)
        self.stage.history.compare("queries", str(step), found, [query(states) for states in moments[first:]])

    async def later(self, step: Step) -> None:
        """Schedule a call of the actor `step.key` with `context.later`, and record the scheduled call as a change."""
        history, context = self.stage.history, self.performer.context
        try:
            with history.changing(self.place, history.new_call(step).number) as number:
                context.later("call", number, to=context.actor(PERFORMER, step.key))
        except Exception as error:
            raise Failure from error

    async def call(self, step: Step) -> None:
        """Call an actor's method, which runs the step's body."""
        history, method = self.stage.history, "read_only_call" if step.is_read_only else "call"
        with history.calling(step, self.place) as call:
            result: Any = await self.access.actor(PERFORMER, step.key).invoke(method, call.number, timeout=_PATIENCE)
            history.answered(call, result[0], result[1:])

    async def stream(self, step: Step) -> None:
        """Call a streaming method that yields between the parts of the step's body. Stop after `count` values."""
        history, method = self.stage.history, "read_only_stream" if step.is_read_only else "stream"
        with history.calling(step, self.place) as call:
            values: Any = self.access.actor(PERFORMER, step.key).stream(method, call.number, timeout=_PATIENCE)
            async with aclosing(values):
                for _ in range(step.count):
                    if (result := await anext(values, None)) is None:
                        result = [call.turns[-1].unit.number]  # its end confirms what follows the last value
                    history.answered(call, result[0], result[1:])

    async def transact(self, step: Step) -> None:
        """Run the steps within `step` as one transaction, and record how it ends."""
        history = self.stage.history

        async def attempt() -> int:
            with history.running(transact) as run:
                await replace(self, place=replace(self.place, function=run)).sequence(step)
                return run.unit.number

        async def function() -> int:  # it captures no data, so that all steps with one id are repeats of each other
            return await attempt()

        with history.transacting(step, self.place) as transact:
            number = await self.access.transact(function, id=step.id, timeout=step.seconds or _PATIENCE)
            history.committed(transact, number)

    async def outcome(self, step: Step) -> None:
        """Ask the cluster how the transaction with the id `step.id` has ended, and record the answer in the history."""
        name = step.id or ""
        before = self.stage.history.running_under(name)
        self.stage.history.told(name, await self.access.outcome(name), before)

    # ------------------------------------------------------------ asyncio

    async def sleep(self, step: Step) -> None:
        """Sleep for `step.seconds`, and then yield to the event loop `step.count` times."""
        for seconds in (step.seconds, *[0.0] * step.count):
            await asyncio.sleep(seconds)

    async def fail(self, _: Step) -> None:
        """Raise `Failure`."""
        raise Failure

    async def catch(self, step: Step) -> None:
        """Run the steps within `step`, and swallow any exception. An error that shows a bug fails the simulation."""
        try:
            await self.sequence(step)
        except Exception as error:  # noqa: BLE001  # as programs do
            if (defect := _defect_in(error)) is not None:
                self.stage.history.fail("no crash", f"a program got {defect!r}")

    async def forget(self, step: Step) -> None:
        """Run the body in a task that nobody awaits."""
        self.start(self._forgotten(step))

    async def _forgotten(self, step: Step) -> None:
        try:
            await self.catch(step)
        except* Interrupted:  # it ends the tasks of a method whose transaction runs again
            pass

    async def gather(self, step: Step) -> None:
        """Run the steps within `step` concurrently, as `asyncio.gather` does: if one fails, the others go on.

        At most `step.count` of them run at a time, unless that number is 0.
        """
        branch = self._branch(step)
        await asyncio.gather(*(self.start(branch(inner)) for inner in step.body))

    async def task_group(self, step: Step) -> None:
        """Run the step's branches in a TaskGroup: if a branch raises, the other branches are cancelled."""
        branch = self._branch(step)
        async with asyncio.TaskGroup() as group:
            for inner in step.body:
                group.create_task(branch(inner))

    def _branch(self, step: Step) -> Callable[[Step], Coroutine[Any, Any, None]]:
        limit = asyncio.Semaphore(step.count) if step.count else nullcontext()

        async def branch(inner: Step) -> None:
            async with limit:
                await self.sequence(inner)

        return branch

    async def wait_for(self, step: Step) -> None:
        """Run the step's body with a timeout of `step.seconds`."""
        await asyncio.wait_for(self.sequence(step), step.seconds)

    async def shield(self, step: Step) -> None:
        """Run the body to its end, even if this step is cancelled."""
        await asyncio.shield(self.start(self.sequence(step)))

    async def cancel(self, step: Step) -> None:
        """Run the steps within `step`, and cancel them at an await that `step.count` selects. The program continues."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await _interrupted(self.sequence(step), step.count, limit)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start `work` as a task, and register the task so that the simulation waits for its end."""
        task = asyncio.create_task(work)
        self.stage.tasks[task] = None
        task.add_done_callback(self.stage.tasks.pop)
        return task


@types.coroutine
def _interrupted(work: Coroutine[Any, Any, None], moment: int, limit: asyncio.Timeout) -> Generator[Any, None, None]:
    """Run the coroutine `work`, and cancel it at a chosen point by making the timeout `limit` expire.

    `moment` is the number of that point, counted from 1. Each await of the coroutine has two points. The first is when
    the await begins. The second is when its result is ready, but the task has not resumed yet.
    """
    awaits, is_over = 0, False
    error: BaseException | None = None

    def expire(_: object = None) -> None:
        if not is_over:
            limit._on_timeout()  # type: ignore[attr-defined]  # private to asyncio; a timer would come a round later

    try:
        while True:
            try:
                awaited = work.send(None) if error is None else work.throw(error)
            except StopIteration:
                return
            awaits, error = awaits + 1, None
            if moment == 2 * awaits and awaited is not None:
                awaited.add_done_callback(expire)
            elif moment == 2 * awaits - 1:
                asyncio.get_running_loop().call_soon(expire)
            try:
                yield awaited
            except BaseException as thrown:  # noqa: BLE001  # it belongs to the coroutine
                error = thrown
    finally:
        is_over = True


def _defect_in(error: BaseException) -> BaseException | None:
    """Return `error` if it shows a bug, or None if it is expected. For a group, return its first unexpected error.

    Expected errors are those that random programs cause on purpose, and every OrbitError except InternalError.
    """
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(_defect_in, error.exceptions)), None)
    return None if isinstance(error, (OrbitError, *ERRORS)) and not isinstance(error, InternalError) else error
