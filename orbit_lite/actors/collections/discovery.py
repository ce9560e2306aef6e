"""Finds the `DurableDict` and `DurableList` attributes of an actor's class, and installs their descriptors.

A class that has collections but no `state` gets an empty state, so that it is durable.
"""

from __future__ import annotations

import importlib
import inspect
import re
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import MISSING, dataclass
from types import MemberDescriptorType
from typing import Any, ClassVar, Final, get_args, get_origin

from orbit_lite._base.annotations import annotations_of
from orbit_lite.actors.state import StateType, sets_state
from orbit_lite.actors.turns.declared import Declared
from orbit_lite.actors.values.build import conversion_of
from orbit_lite.actors.values.fields import hint_of
from orbit_lite.actors.values.record import Upgrade
from orbit_lite.errors import ConfigurationError

_NAMED = re.compile(r"\bDurable(?:Dict|List)\b")


#: Whether a node is running an actor's `__init__`.
is_constructing: ContextVar[bool] = ContextVar("orbit_lite.constructing", default=False)


class Declarable:
    """The part of a collection that is needed to declare it in an actor's class: its kind and its options.

    An instance plays one of three roles: the options that a class body gives, the descriptor that `@actor` puts into
    the class, or the collection that this descriptor returns for an actor instance.

    Args:
        saved_as: the attribute's earlier name, under which its rows are saved.
        upgrades: functions that migrate older values, oldest first.
    """

    #: "dict" or "list".
    _kind: ClassVar[str]

    def __init__(self, *, saved_as: str | None = None, upgrades: Sequence[Upgrade] = ()) -> None:
        if saved_as is not None and not str.isidentifier(saved_as):
            raise ConfigurationError(f"saved_as={saved_as!r}: must be the name that the attribute had before")
        self._options = saved_as, tuple(upgrades)
        self._declared: Declared | None = None
        self._instance: Any = None


def declare_collections(cls: type) -> list[Declared]:
    """Install a descriptor for each collection of an actor class, and return the collections' declarations.

    This may be called again, when more of the names in the annotations are defined. Raises ConfigurationError.
    """
    annotations = {name: hint for base in reversed(cls.__mro__) for name, hint in annotations_of(base).items()}
    given = [name for base in cls.__mro__ for name, value in vars(base).items() if isinstance(value, Declarable)]
    spaces: list[str] = []
    found = []
    for name in dict.fromkeys([*annotations, *given]):
        default = inspect.getattr_static(cls, name, MISSING)
        if name in annotations:
            kind = _kind_of(cls, name, annotations[name])
        else:
            kind = type(default) if isinstance(default, Declarable) else None
        if kind is not None:
            found.append(declared := _declare(cls, name, kind, default, spaces))
            if declared.space in spaces:
                raise ConfigurationError(f"{cls.__name__}: two collections are saved as {declared.space!r}")
            spaces.append(declared.space)
        elif isinstance(default, Declarable):
            raise ConfigurationError(f"{cls.__name__}.{name}: annotate it as a {type(default).__name__}")
    return found


def check_collections(cls: type) -> bool:
    """Return whether an actor class has collections. Raises ConfigurationError if a node cannot save or create them."""
    collections = declare_collections(cls)
    for declared in collections:
        declared.check()
        field = getattr(cls, "__dataclass_fields__", {}).get(declared.name)
        if field is not None and field.init and field.default is field.default_factory is MISSING:
            kind = f"Durable{declared.kind.title()}"
            raise ConfigurationError(
                f"{cls.__name__}.{declared.name}: in a dataclass, write `= field(default_factory={kind})` after it"
            )
    return bool(collections)


def _kind_of(cls: type, name: str, written: object) -> type[Declarable] | None:
    try:
        hint = hint_of(cls, name)
    except Exception:  # noqa: BLE001  # the annotations of plain attributes may be anything
        if (named := _NAMED.search(str(written))) is None:
            return None
        hint = getattr(importlib.import_module("orbit_lite"), named[0])
    hint = get_args(hint)[0] if get_origin(hint) is Final else hint
    if _is_collection(hint):
        kind: type[Declarable] = get_origin(hint) or hint
        return kind
    if _mentions_collection(hint):
        raise ConfigurationError(
            f"{cls.__name__}.{name}: a collection must be the attribute's whole type. It is never None, and instead of "
            "many of them, use one DurableDict with tuples as keys"
        )
    return None


def _is_collection(hint: object) -> bool:
    return isinstance(kind := get_origin(hint) or hint, type) and issubclass(kind, Declarable)


def _mentions_collection(hint: object) -> bool:
    return _is_collection(hint) or any(map(_mentions_collection, get_args(hint)))


def _declare(cls: type, name: str, kind: type[Declarable], default: Any, spaces: Sequence[str]) -> Declared:
    if name in ("state", "context"):
        raise ConfigurationError(f"{cls.__name__}.{name}: that name is taken, so give the collection another one")
    slot = default if isinstance(default, MemberDescriptorType) else None
    if slot is not None and name in (fields := getattr(cls, "__dataclass_fields__", {})):
        default = fields[name].default
    attribute, hint = kind(), kind
    if isinstance(default, kind):
        attribute._options, hint = default._options, getattr(default, "__orig_class__", kind)
        if default._declared is not None:
            hint, slot = default._declared.hint, default._declared.slot
    elif not (default is MISSING or default is slot or (isinstance(default, list | dict) and not default)):
        raise ConfigurationError(f"{cls.__name__}.{name}: a {kind.__name__} begins empty, so remove its default")
    saved_as, upgrades = attribute._options
    attribute._declared = Declared(cls, name, saved_as or name, kind._kind, spaces, upgrades, hint, slot)
    setattr(cls, name, attribute)
    return attribute._declared


def construct(make: Callable[[], Any]) -> Any:
    """Create an actor instance by calling `make`, and forbid the use of its collections during `__init__`."""
    token = is_constructing.set(True)
    try:
        return make()
    finally:
        is_constructing.reset(token)


@dataclass(frozen=True)
class NoState:
    """The empty state of an actor that has only collections. A later version of its class may add a real state."""


def empty_state(cls: type, upgrades: Sequence[Upgrade]) -> StateType:
    """Return the `StateType` of an empty state, for an actor class that has collections but no durable `state`.

    Raises ConfigurationError if the class cannot be given such a state, for example because it uses the attribute
    `state` for something else.
    """
    members = [member for base in cls.__mro__ for member in vars(base).values()]
    found = inspect.getattr_static(cls, "state", MISSING)
    if sets_state(members) or not (found is MISSING or inspect.isdatadescriptor(found)):
        problem = (
            "an actor with collections or workflows saves its `state`, too: annotate it with a dataclass, or rename it"
        )
    elif upgrades:
        problem = "it has no `state` to upgrade. For values, write `items: … = DurableList(upgrades=[…])`"
    elif found is MISSING and not any("__dict__" in vars(base) for base in cls.__mro__):
        problem = "an actor with collections needs 'state' in its __slots__"
    else:
        return StateType(NoState, NoState, conversion_of(NoState), default=b"{}", is_init_constant=True)
    raise ConfigurationError(f"{cls.__name__}: {problem}")
