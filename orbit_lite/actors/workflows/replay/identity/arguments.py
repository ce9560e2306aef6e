"""Identifies a step by its plain arguments (scalars, and collections of them) and by the actor that it calls.

Open runs have saved these digests, so they must stay the same in every release.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import sha256
from typing import Any
from uuid import UUID

from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.proxy import Proxy, reference_of
from orbit_lite.actors.workflows.replay.identity.objects import SCALARS
from orbit_lite.model import AddressableReference

#: How many levels of nested collections count for the digest.
MAX_DEPTH = 7
#: Plain values that count by their text.
TEXT_TYPES = (UUID, Decimal, date, time, timedelta)
#: The modules of `ActorRef` and `ActorContext`. They import this package, so it cannot import their classes.
_MODULES_OF_REFERENCES = ("orbit_lite.actors.reference", "orbit_lite.actors.context")


def digest_of(text: str) -> str:
    """Return the first 12 hex digits of a text's SHA-256 hash."""
    return sha256(text.encode(errors="backslashreplace")).digest()[:6].hex()  # PyPy's `hexdigest` is slow


def plain_text(args: Sequence[object], named: Mapping[str, object], *, with_new_types: bool = True) -> str:
    """Return a text for a step's arguments that is the same in every process.

    Only scalars and collections are spelled out; see `plain_part`. Any other object appears as "Ellipsis".

    Args:
        with_new_types: False gives the text of releases up to 0.15.0, for which a frozendict was such an object.
    """
    dicts = DICTS if with_new_types else (dict,)
    positional = [*args] if SCALARS.issuperset(map(type, args)) else plain_part(args, MAX_DEPTH, dicts)
    keywords = plain_part(named, MAX_DEPTH, dicts) if named else []
    return repr([positional, keywords])


def may_have_objects(plain: str) -> bool:
    """Return whether a step's arguments may contain objects other than scalars and collections of scalars.

    If so, the digest of the step's data must cover the arguments. `plain_text` writes "Ellipsis" for each such object,
    and this function searches for that word. So a string argument that contains the word gives True as well. Do not
    correct that: saved digests were computed this way, and would no longer match.

    Args:
        plain: the `plain_text` of the arguments.
    """
    return "Ellipsis" in plain


def plain_part(value: Any, depth: int, dicts: tuple[type, ...] = (dict,)) -> object:
    """Reduce a step's argument to scalars and lists, for a digest that is the same in every process.

    Enums become their values, and dicts and sets become sorted lists of texts. `...` replaces any other kind of object,
    and any collection that is nested more than `depth` levels deep.
    """
    if issubclass(type(value), Enum):
        value = value.value
    cls = type(value)
    if cls in SCALARS:
        return value
    if depth and issubclass(cls, (list, tuple)):
        return [item if type(item) in SCALARS else plain_part(item, depth - 1, dicts) for item in value]
    if issubclass(cls, TEXT_TYPES):
        return str(value)
    if depth and issubclass(cls, (*dicts, set, frozenset)):
        items = value.items() if issubclass(cls, dicts) else value
        return sorted(repr(plain_part(item, depth - 1, dicts)) for item in items)
    return ...


def actor_of(value: Any) -> AddressableReference | None:
    """Return the actor of a proxy, an ActorRef or an ActorContext, and None for any other value."""
    cls = type(value)
    reference: AddressableReference | None = None
    if issubclass(cls, Proxy):
        reference = reference_of(value)
    elif cls.__module__ in _MODULES_OF_REFERENCES:
        reference = getattr(value, "reference", None)
    return reference
