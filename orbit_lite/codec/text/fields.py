"""How fields appear in the text format, where times, wrappers and the entries of a map are ordinary messages."""

from __future__ import annotations

import dataclasses
import re

from orbit_lite.codec._json.messages import name_of
from orbit_lite.codec.plan import FieldPlan, Label

_URL = re.compile(r"[\w.~!$&()*+,;=%/-]+/[A-Za-z_][\w.]*", re.ASCII)
_BROKEN_PERCENT = re.compile("%(?![0-9A-Fa-f]{2})")


def is_type_url(url: str) -> bool:
    """Return whether the text format allows this URL in square brackets, as the type of an Any."""
    return bool(_URL.fullmatch(url)) and not _BROKEN_PERCENT.search(url)


def text_name(cls: type, field: FieldPlan) -> str:
    """Return the name of a field of `cls`. A group has the name of its type, such as `Item` for the field `item`."""
    if field.delimited and field.cls is not None:
        scope, _, name = name_of(field.cls).rpartition(".")
        if scope == name_of(cls) and name.lower() == field.proto_name:
            return name
    return field.proto_name


def parts_of(field: FieldPlan) -> tuple[FieldPlan, ...]:
    """Return the fields within a map's entry, a time or a wrapper. Any other field has no parts."""
    if field.key is not None:
        value = dataclasses.replace(field, name="value", proto_name="value", number=2, key=None, label=Label.IMPLICIT)
        return _part("key", 1, field.key), value
    if field.wrapped is not None:
        return (_part("value", 1, field.wrapped),)
    if field.kind in ("timestamp", "duration"):
        return _part("seconds", 1, "int64"), _part("nanos", 2, "int32")
    return ()


def _part(name: str, number: int, kind: str) -> FieldPlan:
    return FieldPlan(name=name, proto_name=name, number=number, kind=kind, label=Label.IMPLICIT)
