"""Tell whether parsed JSON holds more sub-messages than a limit allows, by the rules of `codec.counting`."""

from __future__ import annotations

from collections.abc import Iterator

import betterproto.lib.google.protobuf as pb

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec._json.tables import origin_of, table_of
from orbit_lite.codec.counting import count_unnamed, exceeds, is_enum_list, starts_of, weight_of
from orbit_lite.codec.plan import FieldPlan, Label, plan_of
from orbit_lite.codec.scalars import SCALARS

_FREE_FORMS = (pb.Struct, pb.ListValue, pb.Value, pb.Any)


def json_has_too_many(cls: type, text: bytes, value: object, most: int) -> bool:
    """Return whether `value`, the parsed JSON `text` for the class `cls`, holds more than `most` sub-messages."""
    _, heaviest = starts_of(cls)
    values = 1 + sum(map(text.count, (b",", b"[", b"{")))  # each value but the first follows one of these
    return values * heaviest * 2 > most and exceeds(_json_weights(cls, value), most)


@lru_cache(maxsize=4096)
def _counted_in_json(cls: type) -> dict[str, FieldPlan]:
    """Return the fields that count, by each name that JSON may give them."""
    fields = {key: column.field for key, column in table_of(cls).by_key.items()}
    return {key: field for key, field in fields.items() if field.kind not in SCALARS or is_enum_list(field)}


def _json_weights(root: type, document: object) -> Iterator[int]:
    """Yield what the values within a message count, at every depth."""
    left: list[tuple[type, list[object]]] = [(root, [document])]  # messages by their class
    while left:
        cls, messages = left.pop()
        if origin_of(cls) in _FREE_FORMS:
            yield from _free_weights(cls, messages)
            continue
        fields = _counted_in_json(cls)
        members = (member for message in messages if isinstance(message, dict) for member in message.items())
        for name, content in members:
            field = fields.get(name)
            if field is None:
                if name.startswith("["):  # an extension
                    yield from _free_weights(cls, [content])
                continue
            items = _children(content) if field.label in (Label.REPEATED, Label.MAP) else [content]
            if field.kind == "enum":
                yield count_unnamed(field.cls, items)
                continue
            yield weight_of(field) * len(items)
            if field.cls is not None:
                left.append((field.cls, items))


def _free_weights(cls: type, values: list[object]) -> Iterator[int]:
    """Yield what is within JSON of any shape: each value becomes a Value, and a list or an object one message more."""
    weight = 1 if plan_of(cls).lean else 2
    left = values.copy()
    while left:
        children = _children(left.pop())
        containers = [child for child in children if isinstance(child, list | dict)]
        yield weight * (len(children) + len(containers))
        left += containers


def _children(value: object) -> list[object]:
    if isinstance(value, dict):
        return list(value.values())
    return value if isinstance(value, list) else []
