"""What calls and proxies need to know about actor types: their methods, their keys and their limits.

`registry` builds these descriptions, and knows every feature that a class may use. This module knows no feature.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, TypedDict, cast, get_origin

from orbit_lite.actors.actor_config import ActorConfig
from orbit_lite.actors.collections.discovery import declare_collections
from orbit_lite.actors.indexes.fields import Indexes
from orbit_lite.actors.model.limits import LONGEST_KEY, LONGEST_NAME
from orbit_lite.actors.state import StateType
from orbit_lite.actors.values.changes.upgrades import owners_of
from orbit_lite.actors.values.fields import hint_of, is_message, is_record
from orbit_lite.actors.values.methods import Method, refusal
from orbit_lite.actors.values.record import Upgrade
from orbit_lite.config import Duration
from orbit_lite.errors import ParseError, Status, quote
from orbit_lite.model import AddressableReference, Int32Key, Int64Key, KeyKind
from orbit_lite.model.messages import PREPARE

#: The attribute in which `@actor` leaves the definition of a class.
DEFINITION: Final = "__orbit_actor_type__"
_INTEGERS = {KeyKind.INT32: Int32Key, KeyKind.INT64: Int64Key}


class ActorOptions(TypedDict, total=False):
    """Settings of one actor type, which override the node's; see ActorConfig."""

    mailbox_size: int
    idle_timeout: Duration | None
    invocation_timeout: Duration


@dataclass(frozen=True, slots=True)
class ActorDefinition:
    """The facts about an actor type that calls need: methods, keys and limits. Users see its subclass `ActorType`."""

    name: str
    cls: type
    methods: Mapping[str, Method]
    key: KeyKind | None = None
    """The only kind of key that its actors have. None allows any kind."""
    options: ActorOptions = field(default_factory=ActorOptions)
    activates: bool = False
    """The class has an `on_activate`."""
    is_reentrant: bool = False
    """Calls that a method causes run while it waits for them."""
    deactivates: bool = False
    """The class has an `on_deactivate`."""
    has_state_slot: bool = False
    """The class has `state` among its `__slots__`."""
    movable: bool | None = None
    """As passed to `@actor`; see `is_movable`."""
    errors: Sequence[type[Exception]] = ()
    """Exceptions that keep their class on the way to the caller."""
    upgrades: Sequence[Upgrade] = ()
    """Functions that migrate older states."""
    state: StateType | None = None
    """How its state is saved. It is None if the type has no state, or is not registered."""
    make: Callable[[], Any] = object
    """Returns a new instance, once it is registered."""

    def method(self, name: str) -> Method:
        """Return a method by its name. Raises InvocationFailed (UNIMPLEMENTED, not executed) if there is none."""
        method = self.methods.get(name)
        if method is None:
            names = sorted(known for known in self.methods if "$" not in known)
            close = difflib.get_close_matches(name[:100], names, 1)
            hint = f"did you mean {close[0]}? " if close else ""
            there = ", ".join(names) or "none"
            raise refusal(name, self.name, f"no such method; {hint}methods: {there}", Status.UNIMPLEMENTED)
        return method

    def canonical(self, reference: AddressableReference, method: str) -> AddressableReference:
        """Return the reference with its integer key converted to the kind of integer that this actor type declares.

        Callers send every plain integer as a 64-bit key.

        Raises InvocationFailed (INVALID_ARGUMENT, not executed) for a key of another kind.
        """
        kind = reference.key.kind
        if self.key is None or kind is self.key:
            return reference
        integer = _INTEGERS.get(self.key)
        value = reference.key.value
        # A two-phase commit ends at the actor that it has named, so it must not prepare another.
        if integer is not None and isinstance(value, int) and method != PREPARE:
            try:
                return AddressableReference(reference.addressable_type, integer(value))
            except ParseError as error:
                raise refusal(method, self.name, error.message, Status.INVALID_ARGUMENT) from error
        reason = (
            f"keys of {self.name} are {self.key.name.lower()}, got {kind.name.lower()} {quote(str(reference.key))!r}"
        )
        raise refusal(method, self.name, reason, Status.INVALID_ARGUMENT)

    @property
    def is_movable(self) -> bool:
        """Whether rebalancing may deactivate actors of this type, to move them to another node."""
        if self.movable is not None:
            return self.movable
        return self.state is not None and self.options.get("idle_timeout", 0.0) is not None

    def mailbox_size(self, config: ActorConfig) -> int:
        """Return the number of calls that may wait for one actor."""
        return self.options.get("mailbox_size", config.mailbox_size)

    def idle_timeout(self, config: ActorConfig) -> float | None:
        """Return the seconds without calls after which an actor is deactivated, or None if it never is."""
        return cast("float | None", self.options.get("idle_timeout", config.idle_timeout))  # `actor` has read it

    def invocation_timeout(self, config: ActorConfig) -> float:
        """Return the seconds that a call may take."""
        return cast(float, self.options.get("invocation_timeout", config.invocation_timeout))


@dataclass(eq=False, repr=False, slots=True)
class Catalog:
    """The actor types that one node hosts, by name. The node's `ActorRegistry` may add more types at any time."""

    types: dict[str, ActorDefinition] = field(default_factory=dict)
    #: None for a type without a state.
    indexes: dict[str, Indexes | None] = field(default_factory=dict)
    #: The methods whose calls go to `Surroundings.serve_system_method`.
    system_methods: dict[str, frozenset[str]] = field(default_factory=dict)
    #: Are called after each new type.
    watchers: dict[Callable[[], None], None] = field(default_factory=dict)


def definition_of(cls: object) -> ActorDefinition | None:
    """Return the definition that `@actor` attached to a class. Return None for anything else, even a subclass."""
    if not isinstance(cls, type):
        return None
    definition = vars(cls).get(DEFINITION)
    return definition if isinstance(definition, ActorDefinition) else None


def share_upgrades(definition: ActorDefinition, *, is_hosted: bool = False) -> None:
    """Attach an actor type's upgrade functions to the classes of its state and of its collections' values.

    The upgrades then also apply where objects of these classes are saved elsewhere.

    Args:
        is_hosted: this process hosts the type. If the process has two versions of the type, the upgrades of the hosted
            version are used.
    """
    with suppress(Exception):  # an annotation may name a class that follows; registering reports what is wrong
        saved = [(definition.name, hint_of(definition.cls, "state"), definition.upgrades)]
        saved += [
            (f"{definition.name}:{collection.space}", collection.value_hint, collection.upgrades)
            for collection in declare_collections(definition.cls)
        ]
        for owner, hint, upgrades in saved:
            cls = get_origin(hint) or hint
            if is_message(cls) and not upgrades and owner not in owners_of(cls):
                continue  # so a message's stamp does not depend on the actors that a process has imported
            if is_record(cls) and (is_hosted or owner not in owners_of(cls)):
                owners_of(cls)[owner] = tuple(upgrades)


def check_names(reference: AddressableReference, method: str) -> None:
    """Raise InvocationFailed (INVALID_ARGUMENT, not executed) if the type name, method name or key is too long."""
    key = reference.key.value
    for what, text, limit in (
        ("actor types", reference.addressable_type, LONGEST_NAME),
        ("methods", method, LONGEST_NAME),
        ("keys", key if isinstance(key, str) else "", LONGEST_KEY),
    ):
        if len(text) > limit:
            reason = f"{what} have at most {limit} characters, got {len(text)}"
            raise refusal(method, reference.addressable_type, reason, Status.INVALID_ARGUMENT)
