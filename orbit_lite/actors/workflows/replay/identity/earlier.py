"""Computes `StepRow.values`: the digest that release 0.3.0 has saved of the records among a step's arguments.

That release's open runs need the digest where steps of one name come in another order after the upgrade, as in `gather`
over a set. It is computed only for such runs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Mapping, Sequence
from enum import Enum
from types import SimpleNamespace
from typing import Any

from orbit_lite.actors.values.texts import TEXTS
from orbit_lite.actors.workflows.replay.identity.arguments import MAX_DEPTH, actor_of, digest_of, plain_part
from orbit_lite.actors.workflows.replay.identity.objects import SCALARS, layout_of

_MAX_VALUES = 10_000


def values_digest(args: Sequence[object], named: Mapping[str, object], opaque: Container[int]) -> str:
    """Return the digest of a step's arguments as release 0.3.0 has computed it, or "" if they are too large.

    Args:
        opaque: the ids of the records to ignore.
    """
    #: Each value with its path of fields, its place in collections, and the ids of the values around it.
    found: list[tuple[object, str, str, tuple[int, ...]]] = []
    for name, value in (*enumerate(args), *named.items()):
        if type(value) not in SCALARS:
            found.append((value, str(name), "", ()))
    leaves = []
    for value, path, place, outer in found:
        if len(found) > _MAX_VALUES:
            return ""
        text = _text(value)
        if text is not None:
            leaves.append((path, place + text))
        elif id(value) not in outer:
            for field, key, item in _parts(value, opaque):
                found.append((item, path + field, place + key, (*outer, id(value))))
    return digest_of(repr(sorted(leaves)))


def _text(value: object) -> str | None:
    plain = plain_part(value, 0)
    if plain is not ...:
        return repr(plain)
    if issubclass(type(value), (str, int, float, Enum, *TEXTS)):
        return repr(str(value))
    actor = actor_of(value)
    return None if actor is None else repr(str(actor.key.value))


def _parts(value: Any, opaque: Container[int]) -> list[tuple[str, str, object]]:
    """Return the items of a collection or the fields of a record, each as a tuple (field label, item label, value).

    A record's field has the labels ".name" and "". An item of a dict or a sequence has "" and "key:" or "index:". Both
    labels are empty for an item of a set.
    """
    cls = type(value)
    if issubclass(cls, dict):
        return [("", f"{_text(key) or plain_part(key, MAX_DEPTH)}:", item) for key, item in dict.items(value)]
    if issubclass(cls, (set, frozenset)):
        return [("", "", item) for item in value]
    if issubclass(cls, (list, tuple, deque)):
        return [("", f"{index}:", item) for index, item in enumerate(value)]
    if cls is SimpleNamespace:
        return [(f".{name}", "", item) for name, item in vars(value).items()]
    layout = layout_of(value)
    if layout is None or id(value) in opaque:
        return []
    attributes = layout.attributes_of(value)
    return [(f".{name}", "", attributes.get(name, default)) for name, default in layout.defaults.items()]
