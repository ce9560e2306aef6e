"""Checks before a deploy that the new actor classes can read the saved data.

The check reads each value as an activation would, and does no I/O. It replays open runs: the workflow's own code runs
against its saved steps, but no step runs.

The check warns if the new code fits a paused run, and if the stored result of a call without an idempotency key does
not load. It cannot check a run that needs `on_activate` or an unnamed setup function, nor a transaction's result or a
pending signal whose class is not in an actor's module.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from itertools import chain
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from orbit_lite._base.annotations import annotations_of, signature
from orbit_lite.actors.admin.exporting import TRANSACTION
from orbit_lite.actors.admin.import_checks import check_call, read_collection
from orbit_lite.actors.admin.saved import is_collection
from orbit_lite.actors.collections.discovery import declare_collections
from orbit_lite.actors.context import ActorContext
from orbit_lite.actors.idempotency import read_method_note, reservation_id
from orbit_lite.actors.layouts import Layout
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.registry import ActorRegistry, ActorType
from orbit_lite.actors.runs.layout import INBOX, RUNS, SIGNALS, STEPS
from orbit_lite.actors.runs.problems import RESUME_ADVICE, needs_only_code
from orbit_lite.actors.runs.rows import RunRow, Signal, StepRow
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.store.answers import failure_in
from orbit_lite.actors.subscriptions.events import EVENTS, Event, stamp_in
from orbit_lite.actors.system_methods import CHECK
from orbit_lite.actors.turns.declared import Declared
from orbit_lite.actors.values.changes.stamps import BLANK, INPUT, UNDECIDED, on_doubt, word_for
from orbit_lite.actors.values.fields import is_record
from orbit_lite.actors.values.forms import Form, form_of
from orbit_lite.actors.values.record import hidden_stamp
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.replay.contexts import workflow_context
from orbit_lite.actors.workflows.replay.mismatches import MismatchKind
from orbit_lite.actors.workflows.replay.proof import foretell, replayed
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.errors import InvocationFailed, OrbitError, quote
from orbit_lite.model import AddressableReference, LaterCall, NodeId
from orbit_lite.model.records import Change
from orbit_lite.model.rows import SpaceChange

#: The digest of the program under check. No saved row has it, so the replay treats the code as newly deployed.
_NEXT_PROGRAM = "check"


class Finding(NamedTuple):
    """A piece of an actor's saved data that does not fit the actor class against which it was checked.

    Attributes:
        subject: the part of the actor that is affected, such as its state, a collection or a run.
        is_warning: the class works with the data, but perhaps not as intended.
    """

    actor: AddressableReference
    subject: str
    problem: str
    is_warning: bool = False


class Check:
    """Checks saved actors against a set of classes, one actor after the other, and reports the data that does not fit.

    Args:
        classes: the actor classes to check against.
        types: check only these actor types, and the scheduled calls to them. Empty checks all types.
        tell: is called with each finding.
        arguments: the constructor arguments that setup functions have registered, by class. Missing arguments are
            replaced by placeholders.

    Attributes:
        counts: how many states, rows, calls and runs have been checked.

    Raises:
        ConfigurationError: a class cannot be registered.
    """

    def __init__(
        self,
        classes: Iterable[type],
        types: Collection[str],
        tell: Callable[[Finding], None],
        arguments: Mapping[type, Mapping[str, object]] | None = None,
    ) -> None:
        self.counts = Counter[str]()
        self.registry = ActorRegistry()
        self._types = types
        self._tell = tell
        self._collections: dict[str, dict[str, Declared]] = {}
        self._classes: dict[str, list[type]] = {}
        #: The types whose instances get attributes that only a node can give them.
        self._incomplete: set[str] = set()
        for cls in classes:
            keywords = (arguments or {}).get(cls, {})
            needed = [name for name in _needed_by(cls) if name not in keywords]
            stand_ins = dict.fromkeys(needed, object())  # opaque, as a client is
            hosted = self.registry.register(cls, **keywords, **stand_ins)
            self._collections[hosted.name] = {one.space: one for one in declare_collections(cls)}
            self._classes[hosted.name] = _classes_near(hosted)
            if needed or hosted.activates:
                self._incomplete.add(hosted.name)
        #: By type: why nodes would refuse its class. It is reported with the type's first actor.
        self._refusals: dict[str, str] = {}
        self._actor: AddressableReference | None = None
        self._told: set[tuple[str, bool]] = set()  # each subject gets one problem and one warning at most
        self._runs: dict[bytes, RunRow] = {}  # the actor's open runs, by uid
        self._steps: dict[bytes, list[StepRow]] = {}
        self._signals: list[Signal] = []  # the signals that no run has taken yet

    def add_layouts(self, record: Change) -> None:
        """Compare a class with the record of its type's layouts, as a node would. Call this before `add`."""
        hosted = self.registry.get(str(record.actor.key))
        if hosted is not None and hosted.state is not None:
            self._refusals[hosted.name] = Layout(hosted, hosted.state).problem(record.state)

    async def add(self, part: Change) -> None:
        """Check the next part of an actor's saved data. Call `end` after the last part.

        A large actor arrives in several parts, as `ScanSavedResponse` describes.
        """
        actor, state = part.actor, part.state
        if actor != self._actor:
            await self.end()
            self._actor = actor
        for call in part.later:
            if self._is_wanted(call.target) and call.method != CHECK:
                self.counts["calls"] += 1
                self._try(f"scheduled call {quote(call.name)!r}", partial(self._check_call, call))
        if not self._is_wanted(actor):
            return
        if actor.addressable_type == TRANSACTION and part.answers:
            text, _ = part.answers.values()
            if stamp := hidden_stamp(text):
                self._check_by_stamp("its outcome", text, stamp)
        if state is not None:
            self.counts["states"] += 1
            if refusal := self._refusals.pop(actor.addressable_type, ""):
                self._note("class", refusal)
            self._try("state", partial(self._check_state, actor, state))
        if (hosted := self.registry.get(actor.addressable_type)) is not None and hosted.state is not None:
            for name, space in part.spaces.items():
                self._add_space(hosted, name, space)
            if part.answers:
                (call_id, text), (_, note) = part.answers.items()
                name, stamp = read_method_note(note)
                # Without an idempotency key, only a retry reads the answer, and a busy actor always has such answers.
                self._check_result(
                    f"kept answer of `{quote(name)}`", hosted, name, text, stamp, is_warning=not reservation_id(call_id)
                )

    async def end(self) -> None:
        """Finish checking one actor, after all parts of its saved data were passed to `add`.

        This checks the actor's unfinished workflow runs, and the signals that those runs have not received yet.
        """
        for uid, run in self._runs.items():
            self.counts["runs"] += 1
            token = on_doubt.set(partial(self._doubt, f"run {quote(run.id)!r}"))
            await self._check_run(run, self._steps.get(uid, []))
            on_doubt.reset(token)
        for signal in self._signals if self._runs else ():
            if signal.stamp != INPUT and not signal.name.startswith("\0") and signal.value.startswith(("{", "[{")):
                self._check_by_stamp(f"signal {quote(signal.name)!r}", signal.value, signal.stamp, is_for_work=True)
        self._signals.clear()
        self._told.clear()
        self._runs.clear()
        self._steps.clear()

    def _is_wanted(self, actor: AddressableReference) -> bool:
        return actor.addressable_type != QUEUE_TYPE and (not self._types or actor.addressable_type in self._types)

    def _note(self, subject: str, problem: str, *, is_warning: bool = False) -> None:
        if (subject, is_warning) not in self._told:
            self._told.add((subject, is_warning))
            self._tell(Finding(cast(AddressableReference, self._actor), subject, problem, is_warning))

    def _try(self, subject: str, check: Callable[[], object], *, is_warning: bool = False) -> None:
        token = on_doubt.set(partial(self._doubt, subject))
        try:
            check()
        except OrbitError as error:
            self._note(subject, error.message, is_warning=is_warning)
        on_doubt.reset(token)

    def _doubt(self, subject: str, doubt: str) -> None:
        self._note(subject, f"a value {doubt}", is_warning=True)

    def _hosted(self, actor: AddressableReference) -> ActorType:
        if (hosted := self.registry.get(actor.addressable_type)) is None:
            raise InvocationFailed.because(
                f"no class has the type {quote(actor.addressable_type)}: add its module, leave it out with --type, or "
                "see `orbit-lite actors rename` and `orbit-lite actors delete`"
            )
        return hosted

    # ------------------------------------------------------------ states, rows and calls

    def _check_state(self, actor: AddressableReference, record: bytes) -> None:
        hosted = self._hosted(actor)
        if (indexes := self.registry._catalog.indexes[hosted.name]) is None:
            raise InvocationFailed.because(f"{hosted.cls.__name__} saves no state any more")
        try:
            reached = hosted.canonical(actor, "")
        except InvocationFailed as error:
            raise InvocationFailed.because(f"no call would reach it: {error.reason}") from error
        if reached != actor:
            raise InvocationFailed.because(f"its key is {actor.key.kind.name.lower()}, so no call would reach it")
        state = (codec := StateCodec(indexes.states)).read(record)
        for field in indexes.fields:
            field.key_in(state)
        collections = {name for one in self._collections[hosted.name].values() for name in (one.name, one.space)}
        unknown = [name for gap in codec.gaps[-1:] if gap.cls == type(state).__name__ for name in gap.unknown]
        if moved := [name for name in unknown if name in collections and json.loads(record).get(name)]:
            advice = "keep the field, and move its items in `on_activate`"
            self._note("state", f"the collection `{moved[0]}` would lack the items of the field of that name: {advice}")
        else:
            self._note_gaps("state", "it", codec)

    def _note_gaps(self, subject: str, name: str, codec: StateCodec) -> None:
        if loss := codec._run.loss():
            self._note(subject, f"{name} {loss}")
        elif unknown := quote(", ".join(sorted({field for gap in codec.gaps for field in gap.unknown})), 200):
            problem = f"{name} has fields that the class lacks ({unknown}); if they were renamed, add an upgrade"
            self._note(subject, problem, is_warning=True)
        elif violations := codec._run.violations:
            self._note(subject, f"{name} violates a constraint: {quote(' '.join(min(violations)))}", is_warning=True)

    def _check_result(
        self, subject: str, hosted: ActorType, name: str, text: str, stamp: str, *, is_warning: bool = False
    ) -> None:
        if text and failure_in(text) is None and (method := hosted.methods.get(name)) is not None:
            self._try(subject, lambda: method.read_result(parse_result(text), stamp), is_warning=is_warning)

    def _check_value(
        self, subject: str, name: str, form: Form | None, text: str, stamp: str, *, is_for_work: bool = False
    ) -> None:
        self._try(subject, lambda: form and form.load(parse_result(text), name, stamp=stamp, is_for_work=is_for_work))

    def _check_by_stamp(self, subject: str, text: str, stamp: str, *, is_for_work: bool = False) -> None:
        """Check that a saved signal or transaction result can be read as the class that wrote it.

        No declaration gives the type of such a value: only the code that reads it names a type, when it runs. So the
        class is looked up by the value's *stamp*, a hint at its type that was saved with it. If no known class matches
        the stamp, report a warning that the value cannot be checked.
        """
        own = self._classes.get(cast(AddressableReference, self._actor).addressable_type)
        for cls in own or chain(*self._classes.values()):
            if word_for("", cls.__name__) in stamp.split("-") and word_for("", "dict") not in stamp:
                form = form_of(cls if text[0] == "{" else list[cls])  # type: ignore[valid-type]
                self._check_value(subject, "its value", form, text, stamp, is_for_work=is_for_work)
                return
        self._note(subject, "cannot be checked: its class is not known until it is read", is_warning=True)

    def _add_space(self, hosted: ActorType, name: str, space: SpaceChange) -> None:
        rows = cast("Mapping[bytes, bytes]", space.rows)
        if name == RUNS:
            runs = [run for run in map(RunRow.read, rows.values()) if not run.is_claim]
            for one in runs:
                self._check_result(f"run {quote(one.id)!r}", hosted, one.method, one.result, one.stamp or BLANK)
            self._runs |= {bytes.fromhex(run.uid): run for run in runs if run.status not in ENDED}
        elif name == STEPS:  # it follows RUNS
            for key, data in rows.items():
                if (run := self._runs.get(key[:8])) is not None and (step := StepRow.read(data)).number >= run.first:
                    self._steps.setdefault(key[:8], []).append(step)
        elif name in (INBOX, SIGNALS):
            self._signals += [Signal.read(data) for key, data in rows.items() if name == INBOX or key[:8] in self._runs]
        elif name == EVENTS:
            for _, cursor, text in map(Event.of, rows.values()):
                self._check_value("events", f"the event {cursor}", hosted._events, text, stamp_in(cursor, text))
        elif is_collection(name):
            self.counts["rows"] += len(rows)
            if (declared := self._collections[hosted.name].get(name)) is None:
                hint = f"if it was renamed, write `saved_as={quote(name)!r}`"
                self._note(f"collection {quote(name)}", f"the class lacks it; {hint}", is_warning=True)
            else:
                self._try(subject := f"collection {quote(name)}", partial(self._check_rows, subject, declared, space))

    def _check_rows(self, subject: str, declared: Declared, space: SpaceChange) -> None:
        for row, codec in read_collection(declared, space):
            self._note_gaps(subject, row, codec)

    def _check_call(self, call: LaterCall) -> None:
        check_call(self._hosted(call.target), call)

    # ------------------------------------------------------------ runs

    async def _check_run(self, run: RunRow, steps: list[StepRow]) -> None:
        actor, subject = cast(AddressableReference, self._actor), f"run {quote(run.id)!r}"
        hosted = self._hosted(actor)
        if (method := hosted.methods.get(run.method)) is None or not is_workflow(method.function):
            self._note(subject, f"the class has no workflow `{quote(run.method)}`")
            return
        try:
            instance = _instance(hosted, actor)
        except Exception as error:  # noqa: BLE001  # the constructor is the user's
            self._note(subject, f"cannot be checked without a node: {error!r}", is_warning=True)
            return
        context = workflow_context(instance.context.recorder, run.id)
        context.run(on_doubt.set, on_doubt.get())
        try:
            replay = await replayed(
                partial(
                    Replay,
                    method,
                    instance,
                    run,
                    steps,
                    methods=hosted.methods,
                    context=context,
                    clock=lambda: run.began,
                    program=_NEXT_PROGRAM,
                )
            )
        except OrbitError as error:
            self._note(subject, _with_resume_advice(error.message))
            return
        try:
            raised = replay.main.exception() if replay.main.done() and not replay.main.cancelled() else None
            raised = replay.misuse or (raised if replay.next_arguments is None else None)
            if isinstance(raised, AttributeError) and hosted.name in self._incomplete:
                self._note(subject, f"cannot be checked without a node: {raised!r}", is_warning=True)
            elif raised is not None and (
                replay.mismatch or run.status != "running"
            ):  # a running one may be about to fail
                self._note(subject, f"the code raises {raised!r}")
            elif replay.mismatch and replay.mismatch.kind is MismatchKind.OTHER_CODE:
                self._note(subject, _with_resume_advice(replay.mismatch.text))
            elif replay.mismatch:
                self._note(subject, replay.mismatch.text)
            else:
                await self._check_data(subject, replay)
                if needs_only_code(run):
                    self._note(subject, f"it is paused, and this code fits it. {RESUME_ADVICE}", is_warning=True)
        finally:
            replay.close()

    async def _check_data(self, subject: str, replay: Replay) -> None:
        """Replay an unfinished workflow run with the new code, and report saved steps whose arguments would differ.

        The engine pauses a run whose code no longer matches its saved steps. Changed arguments may cause such a pause
        later on. Call this only if an ordinary replay with the new code has not already paused the run.
        """
        mismatch, is_reached = await foretell(replay)
        if mismatch is not None:
            when = "when" if is_reached else "if"
            self._note(subject, f"it pauses {when} it repeats a step: {mismatch.text}", is_warning=not is_reached)
        for request, row in replay.comparison.differences:
            if not row.program:
                problem = (
                    f"the {request} has other data than release 0.3.0 has saved, and keeps its outcome: if a batch "
                    "size has changed, the run will skip or repeat work"
                )
                self._note(subject, problem, is_warning=True)


def _with_resume_advice(problem: str) -> str:
    """Add how a run goes on after the cure of this problem, unless `resume` itself would decide the problem."""
    return problem if problem.endswith(UNDECIDED) else f"{problem}. {RESUME_ADVICE}"


def _classes_near(hosted: ActorType) -> list[type]:
    """Return the dataclasses, attrs classes and pydantic models that an actor's code is likely to use.

    They are taken from the annotations of the actor's methods, and from the global names of the actor's module.
    """
    found = [hint for method in hosted.methods.values() for hint in annotations_of(method.function).values()]
    found += getattr(sys.modules.get(hosted.cls.__module__), "__dict__", {}).values()
    return [*filter(is_record, found)]


def _needed_by(cls: type) -> list[str]:
    """Return the names of the constructor's required arguments, which the user must pass to `register`."""
    parameters = signature(cls).parameters.values()
    return [
        one.name
        for one in parameters
        if one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    ]


def _instance(hosted: ActorType, actor: AddressableReference) -> Any:
    """Return an actor instance with a dummy context, for replaying a workflow.

    A dummy is enough because a replay only reads the saved results of steps, and runs none of them.
    """
    instance = hosted.make()
    context = instance.context = ActorContext(actor, NodeId("check"), cast(Any, SimpleNamespace()), lambda: None)
    context.recorder = cast(Any, SimpleNamespace(host=SimpleNamespace(instance=instance)))
    return instance
