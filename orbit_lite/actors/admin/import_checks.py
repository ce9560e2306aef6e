"""Validates the lines of an import: each actor must be complete, stay within the limits, and fit the node's classes.

Without `--force`, an import also refuses a `due_ms` in seconds, and an apparent misspelling of a hosted type. It
refuses a field, collection, method or workflow that the class lacks, and a value that violates a constraint. In a file
with an export's header, these two are only warnings, unless a name differs from a known name just by case or by one
letter.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, cast

from orbit_lite._base.text import meant_by, moment
from orbit_lite.actors.admin.editor import Editor
from orbit_lite.actors.admin.saved import is_collection
from orbit_lite.actors.calls.parameters import binding_for
from orbit_lite.actors.collections.discovery import Declarable
from orbit_lite.actors.model.limits import LARGEST_STATE, change_problem, schedule_problem
from orbit_lite.actors.registry import ActorType
from orbit_lite.actors.runs.layout import INBOX, RUNS, SIGNALS, STEPS
from orbit_lite.actors.runs.rows import RunRow, Signal, StepRow
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.store.dump import Part
from orbit_lite.actors.store.prepared import PREPARED
from orbit_lite.actors.system_methods import CHECK
from orbit_lite.actors.turns.declared import Declared, position_of_key, positions_in
from orbit_lite.actors.values.arguments import parse_arguments, size_without_names
from orbit_lite.actors.values.changes.stamps import UNSTAMPED
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.keyed_calls import without_key
from orbit_lite.errors import InvocationFailed, OrbitError, ParseError, quote
from orbit_lite.model import LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Change
from orbit_lite.model.rows import IndexKey, SpaceChange

_RUN_ROWS: Final = {RUNS: RunRow.read, STEPS: StepRow.read, INBOX: Signal.read, SIGNALS: Signal.read}
#: As milliseconds, this is in 1973; as seconds, in 5138.
_EARLIEST_MS: Final = 10**11
_MOST_WARNINGS: Final = 20


class Checks:
    """Validates the actors in an import file, one line after the other. Each line has an actor, or a part of an actor.

    The data may use a name that the deployed code does not know, such as that of a field or an actor type. What happens
    then depends on where the data comes from:

    - In a hand-written file, the name is probably a typo. The import is refused.
    - In a backup, the name is left over from earlier code. It only causes a warning.
    - An export may have been edited by hand. The import is refused only if the name is close to a known name.

    Args:
        is_forced: accept even data that the classes refuse.
        is_backup: the data comes from a backup.

    Attributes:
        warnings: the problems that did not stop the import, as the keys of a dict.
        unchecked: the actor types for which this node has no class.
    """

    def __init__(self, editor: Editor, *, is_forced: bool, is_backup: bool) -> None:
        self.warnings: dict[str, None] = {}
        self.saved_types: Sequence[str] = ()  # earlier code has hosted them
        self._is_backup = is_backup
        self._types = editor.hosted_types()
        self.unchecked: set[str] = set()
        self._editor = editor
        self._is_forced = is_forced
        self._declared: dict[str, dict[str, Declared]] = {}
        self._first: Part | None = None  # of the actor whose next part must follow
        self._number = 1
        self._lists: dict[str, range | None] = {}  # for its spaces so far: the positions that a list still lacks

    def check(self, part: Part, *, is_exported: bool) -> Sequence[IndexKey]:
        """Check the next line of the import, which has an actor or a part of one. Raises OrbitError if it is refused.

        Args:
            is_exported: the file is an export, and was not written by hand. Unknown names that do not look like typos
                then only cause warnings.

        Returns:
            The keys under which the indexes list the actor's state.
        """
        first = self._first or part
        if (part.actor, part.number) != (first.actor, self._number):
            raise ParseError(f"part {self._number} of {quote(str(first.actor))} is missing before it")
        if part.spaces or part.calls or part.state:
            _check_limits(part, has_state=first.state is not None)
        for name, space in part.spaces.items():
            self._check_positions(name, space)
            if name in _RUN_ROWS:
                _check_run_rows(name, space)
        self._first, self._number = (first, part.number + 1) if part.has_more else (None, 1)
        if not part.has_more and self._lists:
            for name, lacking in self._lists.items():
                if lacking:
                    raise ParseError(f"list {quote(name)!r} lacks position {lacking[0]}, which its header names")
            self._lists.clear()
        try:
            keys = self._check_class(part)
            for problem, is_slip in self._oddities(part):
                if (is_slip or not is_exported) and not (self._is_forced or self._is_backup):
                    raise ParseError(problem)
                if len(self.warnings) < _MOST_WARNINGS:
                    self.warnings[problem] = None
        except OrbitError as error:
            if self._is_forced:
                return ()
            problem = f"{error.message} (`actors import --force` imports it anyway)"
            raise ParseError(f"{quote(str(part.actor))}: {problem}") from error
        return [IndexKey(key.name, key.key) for key in keys] if self._is_forced else keys

    def check_end(self) -> None:
        """Raise ParseError if the import file has ended in the middle of a large actor, which takes several lines."""
        if self._first is not None:
            raise ParseError(f"part {self._number} of {quote(str(self._first.actor))} is missing")

    def _check_positions(self, name: str, space: SpaceChange) -> None:
        if name not in self._lists:
            if not space.header:
                raise ParseError(f'collection {quote(name)!r}: "header" is missing')
            try:
                self._lists[name] = positions_in(space.header) if space.header.startswith(b'["list"') else None
            except (ValueError, TypeError):
                raise ParseError(f'list {quote(name)!r}: "header" must be ["list", FIRST, END]') from None
        if (lacking := self._lists[name]) is not None:
            if [*map(position_of_key, space.rows)] != [*lacking[: len(space.rows)]]:
                raise ParseError(f'list {quote(name)!r} must have a row for each position in its "header", in order')
            self._lists[name] = lacking[len(space.rows) :]

    def _check_class(self, part: Part) -> Sequence[IndexKey]:
        name = part.actor.addressable_type
        if (actor_type := self._editor.registry.get(name)) is None or actor_type.state is None:
            self.unchecked.add(name)
            return ()
        if part.state is not None and (kind := actor_type.key) is not None and kind is not part.actor.key.kind:
            raise ParseError(f"its type has keys of the kind {kind.name.lower()}")
        if name not in self._declared:
            members = [value for _, value in inspect.getmembers_static(actor_type.cls) if isinstance(value, Declarable)]
            self._declared[name] = {one._declared.space: one._declared for one in members if one._declared}
        return () if part.state is None else self._editor.index_keys(name, part.state)

    def _oddities(self, part: Part) -> Iterator[tuple[str, bool]]:
        """Yield the likely mistakes in imported data that would not keep it from being saved.

        Examples are an unknown actor type or collection, and a scheduled call that would fail. Each item is a message,
        and whether the mistake looks like a typo.
        """
        name, registry = part.actor.addressable_type, self._editor.registry
        for one in sorted({name, *(call.target.addressable_type for call in part.calls)} - self._types):
            problem, is_close = _unknown("no node has the type", one, self._types)
            if is_close or name in self._types:
                yield problem, is_close and one not in self.saved_types
        if (hosted := registry.get(name)) is not None and hosted.state is not None:
            if part.state:
                (codec := StateCodec(hosted.state)).read(part.state)
                yield from _misfits(codec)
            for space_name, space in part.spaces.items():
                if (declared := self._declared[name].get(space_name)) is not None:
                    for _, codec in read_collection(declared, space):
                        yield from _misfits(codec)
                elif is_collection(space_name):
                    yield _unknown(f"{name} has no collection", space_name, self._declared[name])
                elif space_name == RUNS:
                    yield from _unknown_workflows(hosted, space)
        for call in part.calls:
            if 0 < call.due < _EARLIEST_MS:
                yield f'"due_ms": {call.due} is {moment(call.due)}: write milliseconds since 1970, or 0 for now', True
            if call.method != CHECK and (target := registry.get(call.target.addressable_type)) is not None:
                try:
                    check_call(target, call)
                except OrbitError as error:
                    is_slip = call.method not in target.methods and bool(meant_by(call.method, target.methods))
                    yield f"a scheduled call would fail: {error.message}", is_slip


def _unknown(problem: str, name: str, known: Iterable[str]) -> tuple[str, bool]:
    meant = meant_by(name, known)
    return f"{problem} {quote(name)!r}{meant and f' (did you mean {meant}?)'}", bool(meant)


def _misfits(codec: StateCodec) -> Iterator[tuple[str, bool]]:
    for gap in codec.gaps:
        for name in gap.unknown:
            yield _unknown(f"{gap.cls} has no field", name, gap.missing)
    for field, _ in sorted(codec._run.violations):
        yield f"{field} violates a constraint", False


def _unknown_workflows(hosted: ActorType, space: SpaceChange) -> Iterator[tuple[str, bool]]:
    known = [name for name, method in hosted.methods.items() if is_workflow(method.function)]
    for run in map(RunRow.read, filter(None, space.rows.values())):
        if run.status not in ENDED and run.method not in known and not run.is_claim:
            yield _unknown(f"an open run cannot go on: {hosted.name} has no workflow", run.method, known)


def _check_limits(part: Part, *, has_state: bool) -> None:
    state = part.state or b""
    if len(state) > LARGEST_STATE:
        raise ParseError(f"the state has {len(state):,} bytes, which is past the limit of {LARGEST_STATE:,}")
    if state.startswith(b"\0") or PREPARED in part.spaces:
        raise ParseError("only a transaction can prepare an actor")
    if part.spaces and not has_state:
        raise ParseError('an actor with collections needs a "state"')
    if len({call.name for call in part.calls}) < len(part.calls):
        raise ParseError("two calls have the same name")
    if problem := (part.spaces and change_problem(Change(part.actor, 0, 0, 1, spaces=part.spaces))) or schedule_problem(
        len(part.calls), sum([size_without_names(call.arguments) for call in part.calls])
    ):
        raise ParseError(problem)


def _check_run_rows(name: str, space: SpaceChange) -> None:
    """Raise ParseError for a damaged row of a run, step or signal, because it would break every listing of runs."""
    for key, value in space.rows.items():
        try:
            if isinstance(row := _RUN_ROWS[name](value or b""), RunRow):
                bytes.fromhex(row.uid)
        except (ValueError, TypeError, RecursionError) as error:
            raise ParseError(f"collection {name!r} has a damaged row at {key.hex()}: {quote(str(error))}") from None


def read_collection(declared: Declared, space: SpaceChange) -> Iterator[tuple[str, StateCodec]]:
    """Decode each saved row of a collection, in order to check it against the collection's declared type.

    For each row, yield its name for messages, and the codec that has read it. The caller can ask that codec about data
    that did not fit. Raises OrbitError if a row or the collection's header cannot be read as declared.
    """
    try:
        declared.check_header(space.header or b"")
    except (ValueError, TypeError):
        raise ParseError(f'the "header" of `{declared.name}` is not that of a Durable{declared.kind.title()}') from None
    for key, value in space.rows.items():
        row = declared.row_name(key)
        try:
            (codec := StateCodec(declared.values)).read(value or b"")
        except OrbitError as error:
            raise ParseError(f"{row}: {error.message}") from error
        yield row, codec


def check_call(hosted: ActorType, call: LaterCall) -> None:
    """Raise OrbitError unless the target's class has the scheduled call's method, and accepts its arguments."""
    call = without_key(call)
    name, arguments = call.method, call.arguments
    hosted.canonical(call.target, name)
    if name == WORKFLOW:
        operation, *rest = cast("list[Any]", parse_arguments(arguments))
        if operation != "child" or rest[4:5] in ([True], ["terminate"]):
            return  # it is about a run, which is checked itself
        name, _, arguments, *_ = rest
        if not is_workflow(hosted.method(name).function):
            raise InvocationFailed.because(f"`{name}` of {hosted.name} is no workflow")
    method = hosted.method(name)
    if method.gives_many:
        raise method.refuse_form()
    values = parse_arguments(arguments)
    binding_for(method, values).method.take(values, UNSTAMPED)
