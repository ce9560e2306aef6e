"""Tries actor classes on saved data, before they are deployed. It reads as an activation would, and has no I/O.

Open runs are replayed: the workflow's own code runs against its saved steps, and no step runs.
"""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from orbit_lite._actors.collections.discovery import declare_collections
from orbit_lite._actors.reference import ActorContext
from orbit_lite._actors.registry import ActorRegistry, ActorType
from orbit_lite._actors.state import StateCodec
from orbit_lite._actors.turns.declared import Declared
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.execution import catch_up, has_only_new_steps
from orbit_lite._actors.workflows.loop import workflow_context
from orbit_lite._actors.workflows.replay import Replay
from orbit_lite._actors.workflows.runs import ENDED, RUNS, STEPS, RunRow, StepRow
from orbit_lite._admin.data.import_checks import check_collection
from orbit_lite._admin.data.saved import is_collection
from orbit_lite._values.arguments import parse_arguments
from orbit_lite.errors import InvocationFailed, OrbitError, quote
from orbit_lite.model import AddressableReference, Change, LaterCall, NodeId
from orbit_lite.model._rows import SpaceChange
from orbit_lite.model.messages import WORKFLOW


class Finding(NamedTuple):
    """subject: the part of the actor. is_warning: the class works with it, but perhaps not as meant."""

    actor: AddressableReference
    subject: str
    problem: str
    is_warning: bool = False


class Check:
    """Takes the parts of one actor after the other, and tells what does not fit. Raises ConfigurationError.

    types: check only these, and the calls to them; empty: all. counts: of the states, rows, calls and runs.
    """

    def __init__(self, classes: Iterable[type], types: Collection[str], tell: Callable[[Finding], None]) -> None:
        self.counts = Counter[str]()
        self.registry = ActorRegistry()
        self._types = types
        self._tell = tell
        self._collections: dict[str, dict[str, Declared]] = {}
        #: The types whose instances get attributes that only a node can give them.
        self._incomplete: set[str] = set()
        for cls in classes:
            needed = _needed_by(cls)
            hosted = self.registry.register(cls, **dict.fromkeys(needed))
            self._collections[hosted.name] = {one.space: one for one in declare_collections(cls)}
            if needed or hosted.activates:
                self._incomplete.add(hosted.name)
        self._actor: AddressableReference | None = None
        self._told: set[str] = set()  # the actor's spaces that have a finding
        self._runs: dict[bytes, RunRow] = {}  # the actor's open ones, by uid
        self._steps: dict[bytes, list[StepRow]] = {}

    async def add(self, part: Change) -> None:
        """Check a part of an actor; see ScanSavedResponse. Call `end` after the last one."""
        actor, state = part.actor, part.state
        if actor != self._actor:
            await self.end()
            self._actor = actor
        for call in part.later:
            if self._is_wanted(call.target):
                self.counts["calls"] += 1
                self._try(f"scheduled call {quote(call.name)!r}", partial(self._check_call, call))
        if not self._is_wanted(actor):
            return
        if state is not None:
            self.counts["states"] += 1
            self._try("state", partial(self._check_state, actor, state))
        if (hosted := self.registry.get(actor.addressable_type)) is not None and hosted.state is not None:
            for name, space in part.spaces.items():
                self._add_space(hosted, name, space)

    async def end(self) -> None:
        """Check the open runs of the last actor."""
        for uid, run in self._runs.items():
            self.counts["runs"] += 1
            await self._check_run(run, self._steps.get(uid, []))
        self._told.clear()
        self._runs.clear()
        self._steps.clear()

    def _is_wanted(self, actor: AddressableReference) -> bool:
        return not self._types or actor.addressable_type in self._types

    def _note(self, subject: str, problem: str, *, is_warning: bool = False) -> None:
        self._tell(Finding(cast(AddressableReference, self._actor), subject, problem, is_warning))

    def _try(self, subject: str, check: Callable[[], object]) -> bool:
        try:
            check()
        except OrbitError as error:
            self._note(subject, error.message)
            return False
        return True

    def _hosted(self, actor: AddressableReference) -> ActorType:
        if (hosted := self.registry.get(actor.addressable_type)) is None:
            raise InvocationFailed.because(
                f"no class has the type {quote(actor.addressable_type)}: add its module, leave it out with --type, or "
                "see `orbit-lite actors rename`"
            )
        return hosted

    # ------------------------------------------------------------ states, rows and calls

    def _check_state(self, actor: AddressableReference, record: bytes) -> None:
        hosted = self._hosted(actor)
        if (indexes := self.registry._indexes[hosted.name]) is None:
            raise InvocationFailed.because(f"{hosted.cls.__name__} saves no state any more")
        if hosted.canonical(actor, "") != actor:
            raise InvocationFailed.because(f"its key is {actor.key.kind.name.lower()}, so no call would reach it")
        state = (codec := StateCodec(indexes.states)).read(record)
        for field in indexes.fields:
            field.key_in(state)
        if codec.has_unknown:
            self._note(
                "state", "it has fields that the class lacks; if they were renamed, add an upgrade", is_warning=True
            )

    def _add_space(self, hosted: ActorType, name: str, space: SpaceChange) -> None:
        rows = cast("Mapping[bytes, bytes]", space.rows)
        if name == RUNS:
            runs = map(RunRow.read, rows.values())
            self._runs |= {bytes.fromhex(run.uid): run for run in runs if run.status not in ENDED}
        elif name == STEPS:  # it follows RUNS
            for key, data in rows.items():
                if (run := self._runs.get(key[:8])) is not None and (step := StepRow.read(data)).number >= run.first:
                    self._steps.setdefault(key[:8], []).append(step)
        elif is_collection(name) and name not in self._told:
            self.counts["rows"] += len(rows)
            if (declared := self._collections[hosted.name].get(name)) is None:
                hint = f"if it was renamed, write `saved_as={quote(name)!r}`"
                self._note(f"collection {quote(name)}", f"the class lacks it; {hint}", is_warning=True)
            elif self._try(f"collection {quote(name)}", partial(check_collection, declared, space)):
                return
            self._told.add(name)

    def _check_call(self, call: LaterCall) -> None:
        hosted, name, arguments = self._hosted(call.target), call.method, call.arguments
        hosted.canonical(call.target, name)
        if name == WORKFLOW:
            operation, *rest = cast("list[Any]", parse_arguments(arguments))
            if operation != "child":
                return  # it is about a run, which is checked itself
            name, _, arguments, *_ = rest
            if not is_workflow(hosted.method(name).function):
                raise InvocationFailed.because(f"`{name}` of {hosted.name} is no workflow")
        method = hosted.method(name)
        if method.gives_many:
            raise method.refuse_form()
        method.take(parse_arguments(arguments))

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
        new_replay = partial(Replay, method, instance, run, steps, workflow_context(instance.context.recorder))
        try:
            replay = new_replay()
        except OrbitError as error:
            self._note(subject, error.message)
            return
        try:
            await catch_up(replay)
            if replay.unasked() is not None and not await has_only_new_steps(new_replay()):
                replay.note_unasked()
            raised = replay.main.exception() if replay.main.done() and not replay.main.cancelled() else None
            raised = replay.flaw or (raised if replay.next_arguments is None else None)
            if isinstance(raised, AttributeError) and hosted.name in self._incomplete:
                self._note(subject, f"cannot be checked without a node: {raised!r}", is_warning=True)
            elif raised is not None and (
                replay.misfit or run.status != "running"
            ):  # a running one may be about to fail
                self._note(subject, f"the code raises {raised!r}")
            elif replay.misfit:
                self._note(subject, replay.misfit)
        finally:
            replay.close()


def _needed_by(cls: type) -> list[str]:
    """Return the arguments that a class needs from `register`."""
    parameters = inspect.signature(cls).parameters.values()
    return [
        one.name
        for one in parameters
        if one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    ]


def _instance(hosted: ActorType, actor: AddressableReference) -> Any:
    """Return an instance that a workflow's own code can use: it names steps, and never runs one."""
    instance = hosted.make()
    context = instance.context = ActorContext(actor, NodeId("check"), cast(Any, SimpleNamespace()), lambda: None)
    context.recorder = cast(Any, SimpleNamespace(host=SimpleNamespace(instance=instance)))
    return instance
