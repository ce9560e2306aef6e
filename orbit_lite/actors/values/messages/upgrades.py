"""Shows a saved message to an upgrade function as a dataclass would be shown, whichever form the message has.

For messages that were saved before their class had upgrades, a change of a field's meaning works only in the declaring
state or collection.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from betterproto.casing import safe_snake_case

from orbit_lite.actors.model.unknown_fields import with_unknown_of
from orbit_lite.actors.values.base import STATE, Run
from orbit_lite.actors.values.messages.protobuf_json import dump_message
from orbit_lite.actors.values.messages.renames import renamed_field, with_todays_names
from orbit_lite.actors.values.messages.schema import fields_by_name, is_well_known, map_items, visit
from orbit_lite.codec.plan import FieldPlan, Label, raw_state
from orbit_lite.codec.scalars import SCALARS


class Fields(dict[str, Any]):
    """The saved fields of a message by their Python names. A field that protobuf has left out reads as its default.

    A field that has kept its `json_name` can also be read by the name that release 0.9.0 has saved.
    """

    cls: type

    def _todays(self, name: str) -> str:
        field = None if super().__contains__(name) else renamed_field(self.cls, name)
        return name if field is None else field.name

    def __missing__(self, name: str) -> Any:
        if self._todays(name) != name:
            return self[self._todays(name)]
        field = fields_by_name(self.cls)[name]
        if field.label in (Label.REPEATED, Label.MAP):
            return self.setdefault(name, [] if field.label is Label.REPEATED else {})
        if field.label is Label.IMPLICIT and field.kind == "message" and not is_well_known(field.cls):
            return self.setdefault(name, fields_for_upgrades(field.cls, {}, type(self)))
        if field.label is not Label.IMPLICIT or field.kind not in SCALARS:
            return None
        return "" if field.kind == "bytes" else SCALARS[field.kind].default

    def get(self, name: str, /, *default: Any) -> Any:
        return super().get(self._todays(name), *default)

    def pop(self, name: str, /, *default: Any) -> Any:
        return super().pop(self._todays(name), *(default or [self[name]]))

    def __delitem__(self, name: str) -> None:
        super().pop(name, None)


class DecodedFields(Fields):
    """The fields of a message that was saved as bytes, which keep no earlier names.

    `fields["new"] = fields.pop("old", "")` would overwrite the value of a renamed field. So asking for a name that the
    class lacks is an error, even with a default.

    Attributes:
        unknown: The bytes of the fields that the class lacks. They may have had any name, so `in` cannot answer.
    """

    unknown = b""

    def _check(self, name: object) -> None:
        if name not in fields_by_name(self.cls) and not super().__contains__(name):
            advice = "" if self.unknown else f"; if it was only renamed, ask `if {name!r} in fields`"
            raise LookupError(f"to read {name!r} from a message's bytes, keep that field in the schema{advice}")

    def __missing__(self, name: str) -> Any:
        self._check(name)
        return super().__missing__(name)

    def __contains__(self, name: object) -> bool:
        if self.unknown:
            self._check(name)
        return super().__contains__(name)

    def get(self, name: str, /, *default: Any) -> Any:
        self._check(name)
        return super().get(name, *default) if default else self[name]

    def pop(self, name: str, /, *default: Any) -> Any:
        return super().pop(name, self.get(name, *default))


class _Digits(str):
    """The digits in a field that the class lacks. Protobuf's JSON writes a string and an int64 alike."""

    __slots__ = ()

    def __mul__(self, _: object) -> str:
        raise TypeError(f"{self!r} may be a text or a number: keep the field in the schema, or use `int` or `str`")

    __rmul__ = __mul__

    def __add__(self, other: str) -> str:
        return self * other if isinstance(other, _Digits) else str(self) + other


def decoded_fields(message: Any) -> Any:
    """Return the fields that an upgrade gets for a message that was saved as bytes."""

    def mark(part: Any, fields: Any) -> Any:
        if isinstance(fields, DecodedFields):
            fields.unknown = part._unknown_fields
        return fields

    return visit(message, fields_for_upgrades(type(message), dump_message(message, Run(STATE)), DecodedFields), mark)


def restore_unknown(message: Any, fields: Any) -> Any:
    """Give a message the unknown bytes of the upgraded `fields` from which it was loaded. Return `fields`."""
    if isinstance(fields, DecodedFields) and fields.unknown:
        raw_state(message)["_unknown_fields"] = fields.unknown
    return fields


def fields_for_upgrades(cls: Any, value: Any, kind: type[Fields] = Fields) -> Any:
    """Return a message's JSON with Python's names for fields, and with numbers for long integers and enums."""
    if not isinstance(value, dict) or is_well_known(cls):
        return value
    fields = kind()
    fields.cls = cls
    for saved_name, item in with_todays_names(cls, value).items():
        field = fields_by_name(cls).get(saved_name)
        name = safe_snake_case(saved_name) if field is None else field.name
        if saved_name == cls.__name__ or dict.get(fields, name):  # a union's tag, or a field that has two values
            fields[saved_name] = item
        elif field is None:
            fields[name] = _Digits(item) if type(item) is str and item.removeprefix("-").isdecimal() else item
        else:
            fields[name] = map_items(field, item, partial(_plain_item, field, kind))
    return with_unknown_of(value, fields)


def _plain_item(field: FieldPlan, kind: type[Fields], item: Any) -> Any:
    cls: Any = field.cls
    if field.kind == "message":
        return fields_for_upgrades(cls, item, kind)
    with suppress(ValueError):  # the field had another type, which the upgrade may be about to convert
        if isinstance(item, str) and field.kind == "enum":
            return int(cls.from_string(item))
        if isinstance(item, str) and (field.wrapped or field.kind).endswith("64"):
            return int(item)
    return item
