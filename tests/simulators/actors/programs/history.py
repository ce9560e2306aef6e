"""Records what random programs do and see, so that `oracle` can judge which changes must be saved.

Each change is assigned to a unit: a group of changes that the documented guarantees commit together or not at all.
"""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from orbit_lite.errors import InvocationFailed, TransactionAborted, TransactionInDoubt, UniqueViolation
from orbit_lite.model import Outcome
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.actors.programs.model import Edit
from tests.simulators.actors.programs.oracle import Change, Unit, broken_rules
from tests.simulators.actors.programs.steps import KEYS, Step

NOTED = 4  # kind of step

_DENIED = "`outcome` had said that its id has not committed"


@dataclass(eq=False, slots=True)
class Transact:
    """The record of one call of `transact` in a random program.

    Attributes:
        outer: the execution of the enclosing transaction's function, if this call is nested.
        keys: the keys of the actors that the transaction may lock.
        barred: transaction ids under which this call must no longer commit. While this call runs, a program may ask
            how the transaction with some id has ended. If the answer is "not committed", that id is added here.
        end: when the call returned or raised.
        has_yielded: whether the call raised a retryable TransactionAborted. If an actor's method made the call, that
            method may then run again.
        may_go_on: whether the call was cancelled after the transaction's function had returned. The commit may then
            still be under way. If an actor's method made the call, the method's answer waits for that commit.
    """

    step: Step
    place: Place
    outer: Run | None
    veto: str
    runs: list[Run] = field(default_factory=list)
    keys: set[str] = field(default_factory=set)
    barred: set[str] = field(default_factory=set)
    end: float | None = None
    has_yielded: bool = False
    may_go_on: bool = False


@dataclass(eq=False, slots=True)
class Run:
    """The record of one execution of a transaction's function.

    Attributes:
        open: how many of the function's actor calls and nested transactions have not ended yet.
    """

    transact: Transact
    unit: Unit
    open: int = 0
    has_called: bool = False
    is_over: bool = False

    @property
    def attempt(self) -> Run:
        """The `Run` of the outermost transaction that encloses this one, or `self` if this one is not nested."""
        return self if self.transact.outer is None else self.transact.outer.attempt


@dataclass(eq=False, slots=True)
class Call:
    """The record of one call of an actor.

    Attributes:
        run: if the call is part of a transaction, the record of that execution of the transaction's function.
        veto: why the call must not take effect, or "" if it may.
        caller: the execution of the method that makes the call, if a transaction has called that method.
        operator_retries: how often an operator has retried this scheduled call after a stop. It may count once more
            for each.
    """

    number: int
    step: Step
    run: Run | None = None
    veto: str = ""
    turns: list[Turn] = field(default_factory=list)
    is_cancelled: bool = False
    caller: Turn | None = None
    operator_retries: int = 0


@dataclass(eq=False, slots=True)
class Turn:
    """The record of one execution of an actor's method.

    Attributes:
        unit: the `Unit` (group of changes that commit together) to which the method's next changes belong.
        leaving: while a streaming method is suspended at a `yield`, the unit of its changes before that `yield`.
        changes: the changes that the method made outside its transactions.
        is_tainted: whether this method is read-only, and may see a change that will never be saved. That happens when
            a read-only method changes the actor although it must not. The culprit may be this method, or another
            read-only method that runs at the same time.
        edits: the kinds of edits, such as "put" or "append", that the method and its tasks have tried.
    """

    call: Call
    unit: Unit
    leaving: Unit | None = None
    changes: list[Change] = field(default_factory=list)
    transacts: list[Transact] = field(default_factory=list)
    is_tainted: bool = False
    edits: set[str] = field(default_factory=set)
    has_raised: bool = False
    is_over: bool = False

    @property
    def is_transacting(self) -> bool:
        """Whether a transaction that this execution of the method has begun is still open."""
        return any(transact.end is None for transact in self.transacts)


@dataclass(frozen=True, slots=True)
class Place:
    """Says in which actor method and in which transaction a step of a random program runs.

    If a step starts a task, the task's steps have the same `Place`.

    Attributes:
        turn: the execution of the actor's method that contains the step, or None outside methods.
        function: the execution of the transaction function that contains the step, or None. Inside a method, this is
            set only by a transaction that the method has begun itself, not by a transaction of the method's caller.
    """

    turn: Turn | None = None
    function: Run | None = None

    def transaction(self) -> tuple[Run | None, str]:
        """Return the transaction that an actor call would join if it were made here, and any objection to the call.

        Returns:
            A pair `(run, veto)`. `run` is the execution of the transaction's function, or None if the call joins no
            transaction. `veto` says why the call must not take effect, or is "" if it may.
        """
        run, turn = self.function, self.turn
        if run is None and turn is not None and (run := turn.call.run) is not None:
            if turn.is_over:
                return (run, "it began after its method had raised") if turn.has_raised else (None, "")
            if run.is_over:  # a nested function has cancelled the call, and the method does not know yet
                run = run.attempt
        if run is None:
            return None, ""
        # A call that a method has not awaited may still end before the commit reaches the coordinator.
        is_carried = turn is not None and turn.call.run is not None and not (turn.is_over or turn.call.is_cancelled)
        has_ended = (run is self.function and run.is_over) or (run.attempt.is_over and not is_carried)
        return run, "it began after its function had ended" if has_ended else ""


class History:
    """Records the calls, changes and transactions of all random programs in a run, and checks the rules on them.

    Each change of an actor has a unique number.

    Attributes:
        is_calm: whether the run injects no faults. Every failure must then be caused by the programs themselves.
        saved: the numbers of the changes that are in the committed log.
        edits: what each change does to the actor's collections or indexed fields, by the change's number.
        erasable: the keys of the actors whose state a program may delete. Their saved changes may disappear again.
        changed_at: the virtual time of the latest change.
    """

    def __init__(self, world: World) -> None:
        self.is_calm = True
        self.saved: set[int] = set()
        self.edits: dict[int, Edit] = {}
        self.erasable: Collection[str] = ()
        self.changed_at = 0.0
        self.calls: dict[int, Call] = {}
        self._world = world
        self.fail = world.fail
        self._numbers = itertools.count(1)
        self._units: dict[int, Unit] = {}
        self._changes: list[Change] = []
        self._runs: list[Run] = []
        self._callers: dict[int, Turn] = {}  # by the number of a change, the `caller` of the call that has made it
        self._at_risk: list[tuple[Unit, Call]] = []  # the changes of tasks that the cancelling of a call may undo
        self._running: dict[str, list[Turn]] = {key: [] for key in KEYS}

    def _note(self, who: object, what: str) -> None:
        self._world.step(NOTED, len(what))
        self._world.note("", f"{who} {what}")

    def _unit(self, name: str, run: Run | None = None, veto: str = "") -> Unit:
        unit = Unit(next(self._numbers), name, None if run is None else run.unit, veto)
        self._units[unit.number] = unit
        return unit

    def compare(self, rule: str, read: str, found: object, possible: list[object]) -> None:
        """Check that the result of a read is among the results that the model allows, or else fail `rule`."""
        self._note(read, f"gets {found}")
        self._world.coverage[f"{rule} compared"] += 1
        if found not in possible:
            self.fail(rule, f"{read} gets {found}, and not {' or '.join(dict.fromkeys(map(str, possible)))}")

    # ------------------------------------------------------------ calls

    def new_call(self, step: Step, run: Run | None = None, veto: str = "") -> Call:
        """Create the record of a call, and store it in `calls`, where the called actor finds it."""
        call = Call(next(self._numbers), step, run, veto)
        self.calls[call.number] = call
        return call

    @contextmanager
    def calling(self, step: Step, place: Place) -> Iterator[Call]:
        """Wrap a block that calls an actor, and yield the new record of that call.

        If the block raises, check that the programs' behavior or a fault explains the error, and re-raise it.
        """
        run, veto = place.transaction()
        call = self.new_call(step, run, veto)
        if run is not None:
            run.attempt.transact.keys.add(step.key)
            if place.turn is not None and place.turn.call.run is not None and not place.turn.is_over:
                call.caller = place.turn
        self._note(_name_of(place), f"begins call #{call.number} of {step.key}")
        try:
            with self._within(place.function):
                yield call
        except BaseException as error:
            self._note(f"call #{call.number}", f"raises {type(error).__name__}: {error}")
            call.is_cancelled = isinstance(error, asyncio.CancelledError)
            if isinstance(error, InvocationFailed) and call.turns:
                self._failed(call.turns[-1], error)
            if isinstance(error, UniqueViolation) and call.turns:
                self._violated(call.turns[-1], error)
            may_have_failed = place.turn is not None and (place.turn.is_tainted or "erase" in place.turn.edits)
            is_free = self.is_calm and run is None and not may_have_failed
            if isinstance(error, TransactionAborted) and is_free and not call.turns:
                self.fail("ownership", f"call #{call.number} belongs to no transaction, and was refused: {error}")
            raise

    @contextmanager
    def _within(self, run: Run | None) -> Iterator[None]:
        """Wrap a call or nested transaction that a transaction's function makes, and count it as open meanwhile.

        `run` is the execution of that function. If the function has already ended, the block must raise
        TransactionAborted. Otherwise the simulation fails.
        """
        if run is None:
            yield
            return
        is_late = run.is_over
        self._world.coverage["call after its function"] += is_late
        run.open += 1
        try:
            yield
        except TransactionAborted:
            is_late = False
            raise
        finally:
            run.open -= 1
            if is_late:
                self.fail("ownership", f"a call after the end of {run.unit} was not refused")

    def _failed(self, turn: Turn, error: InvocationFailed) -> None:
        turn.unit.forbid("its caller was told that it failed")
        if self.is_calm and not (turn.has_raised or turn.transacts or turn.is_tainted or "erase" in turn.edits):
            self.fail("blame", f"{turn.unit} did nothing wrong, and failed: {error}")

    def _violated(self, turn: Turn, error: UniqueViolation) -> None:
        self._world.coverage["slug refused"] += 1
        (turn.leaving or turn.unit).forbid("its caller was told that its slug is taken")
        if not ("slug" in turn.edits or turn.has_raised or turn.transacts or turn.call.run):
            self.fail("blame", f"{turn.unit} took no slug, and failed: {error}")

    def answered(self, call: Call, number: int, seen: list[int]) -> None:
        """Record that the caller of an actor's method has got the result.

        Args:
            number: the number of the `Unit` that groups the method's changes. If the method has run several times, this
                tells which execution has returned the result.
            seen: the numbers of all changes that the actor's state contained, according to the result.
        """
        unit = self._units[number]
        unit.is_confirmed = True
        self._note(f"call #{call.number}", f"gets the result of {unit}")
        if call.run is not None:
            call.run.has_called = True
            call.run.attempt.unit.seen.update(seen)
        elif unsaved := set(seen) - self.saved:
            self.fail("visibility", f"{unit} has shown change #{min(unsaved)}, which is not saved")

    # ------------------------------------------------------------ methods

    @contextmanager
    def turn(self, call: Call) -> Iterator[Turn]:
        """Wrap a block that runs an actor's method for `call`, and yield the new record of that execution."""
        turn = Turn(call, self._unit(f"method of {call.step.key}", call.run, call.veto))
        turn.unit.claims[call, call.operator_retries] = turn
        call.turns.append(turn)
        beside = self._running[call.step.key]
        turn.is_tainted = any(other.is_tainted for other in beside)
        beside.append(turn)
        if call.step.kind == "later":
            self.saved.add(call.number)
        self._note(turn.unit, f"begins for call #{call.number}")
        try:
            yield turn
        except BaseException as error:
            turn.has_raised = True
            self._note(turn.unit, f"raises {type(error).__name__}")
            turn.unit.forbid("it raised, or was left")
            for run in (run for transact in turn.transacts for run in transact.runs):
                if not run.attempt.is_over and not (call.step.is_read_only and call.run is None):
                    run.attempt.unit.forbid(f"{turn.unit} raised, which had begun {run.unit}")
            raise
        else:
            self._note(turn.unit, "returns")
        finally:
            turn.is_over = True
            beside.remove(turn)

    @contextmanager
    def yielding(self, turn: Turn) -> Iterator[None]:
        """Record a streaming method's `yield`. The changes before it and after it are committed separately."""
        self._note(turn.unit, "yields")
        turn.leaving, turn.unit = turn.unit, self._unit(turn.unit.name, turn.call.run, turn.call.veto)
        yield
        turn.leaving = None

    @contextmanager
    def changing(self, place: Place, number: int | None = None, edit: Edit | None = None) -> Iterator[int]:
        """Wrap a block that changes an actor's state or schedules a call, and record that as a `Change`.

        Yield the number that identifies the change.

        Args:
            number: for a scheduled call, the number that the call already has. None assigns a new number.
        """
        turn = place.turn
        assert turn is not None  # only methods have such steps
        number, may_be_gone = number or next(self._numbers), edit is not None and turn.call.step.key in self.erasable
        if edit is not None:
            self.edits[number] = edit
            turn.edits.add(edit.kind)
        try:
            yield number
        except Exception as error:
            self._note(_name_of(place), f"may not make change #{number}: {type(error).__name__}: {error}")
            self._world.coverage["change refused"] += 1
            is_excused = turn.is_over or turn.transacts or turn.call.run or turn.call.step.is_read_only or may_be_gone
            if self.is_calm and not (is_excused or isinstance(error, IndexError)):  # another task has emptied the list
                self.fail("blame", f"{turn.unit} was running, and could not change its state: {error}")
            raise
        self._note(_name_of(place), f"makes change #{number} {edit or ''}")
        self._changes.append(change := self._change(number, turn, place))
        change.may_be_gone = may_be_gone
        self.changed_at = self._world.now

    def _change(self, number: int, turn: Turn, place: Place) -> Change:
        if turn.call.step.is_read_only:
            for reader in self._running[turn.call.step.key] if not turn.is_over else ():
                reader.is_tainted = True
            return Change(number, [], [])
        if (run := place.function) is not None:
            return Change(number, [run.unit], [run.unit])
        if turn.is_over:
            unit = self._unit(f"task that outlived {turn.unit}", veto=place.transaction()[1])
            may_fail = turn.is_transacting or any(transact.may_go_on for transact in turn.transacts)
            unit.is_confirmed = self.is_calm and not may_fail
            if "slug" in turn.edits and turn.call.run is None:  # its turn may still wait for the slug, and fail
                unit.parent = turn.unit
                self._at_risk.append((unit, turn.call))
            self._world.coverage["change after its method"] += 1
            return Change(number, [unit], [unit])
        change = Change(number, [turn.unit], [turn.unit, *filter(None, [turn.leaving])])
        if turn.call.run is None:
            change.may += [run.unit for transact in turn.transacts if transact.end is None for run in transact.runs]
            turn.changes.append(change)
        elif turn.call.caller is not None:
            self._callers[number] = turn.call.caller
        return change

    # ------------------------------------------------------------ transactions

    @contextmanager
    def transacting(self, step: Step, place: Place) -> Iterator[Transact]:
        """Record the call of `transact` that the block makes, and how it ends."""
        outer, veto = place.transaction()
        transact = Transact(step, place, outer, veto)
        if (turn := place.turn) is not None and not turn.is_over:
            turn.transacts.append(transact)
            transact.keys.add(turn.call.step.key)
            if self.is_calm and turn.call.step.kind == "call":  # then its method runs again only to retry a transaction
                for earlier in (earlier for other in turn.call.turns for earlier in other.transacts):
                    if earlier.step is step and earlier.has_yielded:
                        transact.barred = earlier.barred
        self._note(_name_of(place), f"calls transact {step.id or ''}")
        try:
            with self._within(place.function):
                yield transact
        except BaseException as error:
            self._note(_name_of(place), f"gets {type(error).__name__} from transact: {error}")
            transact.has_yielded = outer is None and isinstance(error, TransactionAborted) and error.retryable
            has_returned = any(not run.unit.veto for run in transact.runs)
            transact.may_go_on = outer is None and has_returned and isinstance(error, asyncio.CancelledError)
            if outer is not None and not veto and not outer.attempt.is_over:
                outer.attempt.unit.forbid("a nested transaction raised")
            if outer is not None or not isinstance(error, asyncio.CancelledError | TransactionInDoubt):
                for run in transact.runs:
                    run.unit.forbid(f"its transaction raised {type(error).__name__}")
            raise
        finally:
            transact.end = self._world.now

    @contextmanager
    def running(self, transact: Transact) -> Iterator[Run]:
        """Record the execution of a transaction's function, which runs in the block."""
        name, turn, outer = transact.step.id, transact.place.turn, transact.outer
        run = Run(transact, self._unit(f"function {name}" if name else "function", outer, transact.veto))
        run.unit.claims[name or transact] = run
        transact.runs.append(run)
        self._runs.append(run)
        earlier: list[Change] = []  # of the method, which commit with its transaction
        if outer is None and turn is not None and transact in turn.transacts and not turn.call.step.is_read_only:
            for change in turn.changes:
                change.may.append(run.unit)
            if not turn.is_over:
                earlier = turn.changes
                run.unit.claims[turn.call, turn.call.operator_retries] = turn
        self._note(run.unit, f"begins in {_name_of(transact.place)}")
        try:
            yield run
        except BaseException as error:
            self._note(run.unit, f"raises {type(error).__name__}")
            run.unit.forbid("it raised")
            raise
        else:
            self._note(run.unit, "returns")
            if run.open:
                run.attempt.unit.forbid(f"{run.unit} returned before all of its calls had")
            for change in earlier:
                change.must.append(run.unit)
        finally:
            run.is_over = True

    def committed(self, transact: Transact, number: int) -> None:
        """Record that a call of `transact` has returned a result.

        The transaction's function may have run several times. Each execution has its own `Unit` (group of changes), and
        returns the number of that unit. Only the execution whose result was returned may take effect.

        Args:
            number: the result that `transact` has returned.
        """
        unit = self._units[number]
        self._note(_name_of(transact.place), f"gets the result of {unit}")
        is_own = any(run.unit is unit for run in transact.runs)
        self._world.coverage["transaction committed" if is_own else "id repeated"] += 1
        for run in transact.runs:
            if run.unit is not unit:
                run.unit.forbid(f"its transaction returned the result of {unit}")
        is_tentative = transact.outer is not None and transact.outer.attempt.unit in unit.chain()
        for confirmed in [unit] if is_tentative else unit.chain():
            confirmed.is_confirmed = True

    def running_under(self, name: str) -> list[Run]:
        """Return the executions of transaction functions with the id `name` that have surely reached the cluster.

        An execution has surely reached the cluster once one of its calls was answered, or its result was returned.
        """
        return [run for run in self._runs if run.transact.step.id == name and (run.has_called or run.unit.is_confirmed)]

    def told(self, name: str, outcome: Outcome, before: list[Run]) -> None:
        """Record the answer to a program's question how the transaction with the id `name` has ended.

        Args:
            before: the executions of that transaction which had reached the cluster when the program asked; see
                `running_under`. If the answer is "not committed", none of them may take effect.
        """
        self._note("outcome", f"of {name} is {outcome.result or 'not committed'}")
        if outcome.is_committed:
            for unit in self._units[json.loads(outcome.result)].chain():
                unit.is_confirmed = True
            return
        for run in before:
            self._world.coverage["outcome beside its transaction"] += run.attempt.transact.end is None
            run.unit.forbid(_DENIED)
            if run is run.attempt or not run.attempt.is_over:  # between attempts, nothing runs under a nested id
                run.attempt.transact.barred.add(name)

    def free_since(self) -> dict[str, float]:
        """Return, by actor key, the time at which the last transaction that may lock the actor has ended.

        If such a transaction is still open, the actor's value is the current time.
        """
        ends = dict.fromkeys(KEYS, 0.0)
        for transact in (run.transact for run in self._runs if run.transact.outer is None):
            for key in transact.keys:
                ends[key] = max(ends[key], self._world.now if transact.end is None else transact.end)
        return ends

    def check(self) -> None:
        """Report the rules that are broken. Call this once all work has ended."""
        for run in self._runs:
            if run.transact.step.id in run.attempt.transact.barred:
                run.unit.forbid(_DENIED)
            if not run.is_over:
                run.unit.forbid("it never returned")
        for unit, call in self._at_risk:
            unit.is_confirmed &= not call.is_cancelled
        for number in sorted(self.saved & self._callers.keys()):
            caller: Turn | None = self._callers[number]
            while caller is not None:
                if caller.has_raised:
                    self.fail("rollback", f"change #{number} is saved, but {caller.unit}, which caused it, raised")
                caller = caller.call.caller
        for rule, problem in broken_rules(self._units.values(), self._changes, self.saved):
            self.fail(rule, problem)


def _name_of(place: Place) -> str:
    if place.function is not None:
        return str(place.function.unit)
    return "program" if place.turn is None else str(place.turn.unit)
