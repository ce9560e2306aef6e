"""References to actors as JSON, as the entries of the log hold them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from orbit_lite.model.identifiers import AddressableReference, Int32Key, Int64Key, Key, NoKey, StringKey

_KEYS: dict[str, Callable[..., Key]] = {"string": StringKey, "int32": Int32Key, "int64": Int64Key, "none": NoKey}


def reference_to_json(reference: AddressableReference) -> list[Any]:
    """Convert an actor reference to the JSON list `[actor type, kind of key, key]`.

    The last item is left out if the actor has no key.
    """
    key = reference.key
    value = [] if key.value is None else [key.value]
    return [reference.addressable_type, key.kind.name.lower(), *value]


def reference_from_json(document: Any) -> AddressableReference:
    """Rebuild an actor reference from the list that `reference_to_json` returns.

    Raises ParseError for an invalid type or key. A document that is not such a list may raise other errors.
    """
    addressable_type, kind, *value = document
    return AddressableReference(addressable_type, _KEYS[kind](*value))
