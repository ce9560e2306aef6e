"""The state of a durable actor as bytes: JSON for a dataclass, its own form for a message.

A record outlives the class that wrote it, and during an upgrade old and new nodes run side by side. One rule covers
both: a class keeps the fields that it does not know, and a name never gets another meaning.

- A field that was added takes its default in older records.
- A field that was removed stays in the record, unused.
- Everything else is an upgrade: a function that turns old fields into new ones. The record counts its upgrades, and a
  node whose class has fewer refuses it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, is_dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints

from orbit_lite.actors.forms import form_of
from orbit_lite.actors.messages import codec_of
from orbit_lite.actors.plain import UNKNOWN
from orbit_lite.errors import ClusterError, ConfigurationError, InternalError, SerializationError
from orbit_lite.model.json import parse_strictly, write_json

__all__ = ["StateCodec", "StateType", "Upgrade", "inherit", "show_state", "state_type"]

#: Changes the fields of a state, which are JSON values, from one version to the next.
Upgrade = Callable[[dict[str, Any]], None]

#: The name under which a record counts its upgrades. No field has such a name.
_UPGRADES = "$upgrades"


@dataclass(frozen=True, slots=True)
class StateType:
    """How the states of one actor class are made, written and read.

    new: returns the state of an actor without a record. dump: returns a state's bytes, the same for equal states whose
    dicts have the same order; raises SerializationError for a value that does not fit its annotation. load: returns the
    state that the bytes stand for; raises SerializationError, or ClusterError if a newer class wrote it.
    """

    new: Callable[[], Any]
    dump: Callable[[Any], bytes]
    load: Callable[[bytes], Any]


class StateCodec:
    """Reads and writes the state of one active actor."""

    __slots__ = ("_given", "_type")

    def __init__(self, states: StateType) -> None:
        self._type = states
        self._given: Any = None

    def begin(self, record: bytes | None, initial: object) -> tuple[Any, bytes | None]:
        """Return the actor's first state, and its bytes; None instead of them: it must be saved before anyone sees it.

        record: the saved state, if any. initial: the value that the actor's `__init__` has given to `state`, if any.
        """
        if record is None and type(initial) is self._type.new:
            return self.read(self._type.dump(initial)), None
        state = self.read(record)
        return state, self._type.dump(state)

    def read(self, record: bytes | None) -> Any:
        """Return the state that these bytes stand for; None stands for a new one."""
        self._given = self._type.new() if record is None else self._type.load(record)
        return self._given

    def write(self, state: Any, last: bytes | None) -> bytes:
        """Return the bytes of a state. last: those of the state before it. Raises SerializationError."""
        if state is not self._given:
            inherit(self._given, state)
            self._given = state
        written = self._type.dump(state)
        if written != last and written.startswith(b"{"):
            self._type.load(written)
        return written


def state_type(actor: type, upgrades: Sequence[Upgrade] = ()) -> StateType | None:
    """Return the StateType for an actor class's `state` annotation, or None.

    Raises ConfigurationError for a state that cannot be kept.
    """
    owner = next((base for base in actor.__mro__ if "state" in _annotations(base)), None)
    if owner is None:
        default = getattr(actor, "state", None)
        if is_dataclass(default) or codec_of(type(default)) is not None:
            name = getattr(default, "__name__", type(default).__name__)
            raise ConfigurationError(f"{actor.__name__}.state needs an annotation instead of a value: `state: {name}`")
        return None
    cls = _annotated(owner)
    codec = codec_of(cls)
    if codec is not None:
        if upgrades:
            raise ConfigurationError(f"{actor.__name__}: a message has no upgrades; it evolves by its schema's rules")
        return StateType(cls, codec.encode, partial(codec.decode, cls))
    if not (isinstance(cls, type) and is_dataclass(cls)):
        raise ConfigurationError(
            f"{actor.__name__}.state is {cls}: the durable state of an actor is a dataclass or a protobuf message"
        )
    try:
        cls()
    except TypeError as error:
        raise ConfigurationError(f"{cls.__name__}: every field of a state needs a default ({error})") from error
    return _of_dataclass(cls, tuple(upgrades))


def show_state(data: bytes, states: StateType | None) -> str:
    """Return a saved state as JSON text; empty if it cannot be read. states: its StateType; None: unknown here."""
    if states is not None and (codec := codec_of(states.new)) is not None:
        return write_json(codec.to_json(states.load(data)))
    try:
        return write_json(parse_strictly(data))
    except (ValueError, RecursionError):
        return ""  # a message, whose class nobody here knows


def inherit(old: object, new: object) -> None:
    """Carry unknown fields over from a state to its replacement."""
    unknown = getattr(old, UNKNOWN, None)
    if unknown is not None and type(new) is type(old):
        vars(new).setdefault(UNKNOWN, unknown)


def _annotations(cls: type) -> dict[str, Any]:
    """Return the class's own annotations. Since Python 3.14 they are evaluated on demand, and not in its `__dict__`."""
    if sys.version_info >= (3, 14):
        import annotationlib  # noqa: PLC0415

        return annotationlib.get_annotations(cls, format=annotationlib.Format.FORWARDREF)
    return dict(vars(cls).get("__annotations__", {}))


def _annotated(owner: type) -> Any:
    """Return the class that `state` is annotated with. Other annotations may name what only type checkers see."""
    annotation = _annotations(owner)["state"]
    names = vars(sys.modules[owner.__module__])
    try:
        return get_type_hints(SimpleNamespace(__annotations__={"state": annotation}), names)["state"]
    except NameError as error:
        problem = f"{owner.__name__}.state: {error}; define it at the top level of the module"
        raise ConfigurationError(problem) from error


def _read_object(data: bytes) -> dict[str, Any]:
    try:
        fields = parse_strictly(data)
    except (ValueError, RecursionError) as error:
        raise SerializationError(f"the state is damaged: {error}") from error
    if not isinstance(fields, dict):
        raise SerializationError("the state is damaged: it is not a JSON object")
    return fields


def _of_dataclass(cls: type, upgrades: tuple[Upgrade, ...]) -> StateType:
    form = form_of(cls)
    if form is None:
        raise InternalError(f"{cls} has no form")
    to_json, version = form.to_json, len(upgrades)

    def dump(state: Any) -> bytes:
        try:
            fields = to_json(state)
            if version:
                fields[_UPGRADES] = version
            return write_json(fields).encode()
        except (ArithmeticError, AttributeError, TypeError, ValueError, RecursionError) as error:
            raise SerializationError(f"the state {error}") from error

    def load(data: bytes) -> Any:
        fields = _read_object(data)
        done = fields.pop(_UPGRADES, 0)
        if done > version:
            problem = f"{cls.__name__} has had {done} upgrades, and this node knows {version}: update the node"
            raise ClusterError(problem, retryable=True)
        for upgrade in upgrades[done:]:
            upgrade(fields)
        try:
            return form.load(fields, "the state")
        except SerializationError as error:
            hint = "an older class wrote it, so change its fields by a function in `@actor(…, upgrades=[…])`"
            raise SerializationError(f"{error.message}: {hint}") from error

    return StateType(cls, dump, load)
