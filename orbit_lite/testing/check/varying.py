"""Make the variations of an accepted call: copies of its requests with one change each."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from orbit_lite.codec.plan import FieldPlan
from orbit_lite.converters.presence import build
from orbit_lite.testing.check import extremes
from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.drawing import Drawer
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.names import walk, word_of
from orbit_lite.testing.check.schema import (
    fits,
    free_fields,
    is_collection,
    is_delete,
    is_mask,
    mask_paths,
    python_type,
    values_of,
)

_LEVELS = 4  # a request's own fields, and three levels of sub-messages
_ODD_MASK_PATHS = ("*", "'")  # all fields, and no field

# How many values one field gets. Each value costs a call of the method's budget.
_MOST_LISTED_VALUES = 16
_MOST_KNOWN_VALUES = 2
_MOST_COMMON_VALUES = 4


class Change(NamedTuple):
    """A changed copy of a value.

    Attributes:
        path: the field that differs, such as `.book.title`, or "" if the value is replaced as a whole.
        value: the copy.
    """

    path: str
    value: Any


class Variations:
    """The variations of one call. Each is made on demand, so it can use what the variations before it have shown."""

    def __init__(self, call: Call, random: Random, memory: Memory, drawer: Drawer) -> None:
        self._method = call.method
        self._requests = call.requests
        self._replied = {part.key: part.value for part in walk(call.replies)}
        self._random = random
        self._memory = memory
        self._drawer = drawer

    def __iter__(self) -> Iterator[Change]:
        """Yield changes of the list of requests. Outer fields come first, since the budget may not last for all."""
        self._drawer.begin_request(self._method, is_plain=True)
        if not self._requests:
            return
        stream_ends = sorted({0, len(self._requests) - 1})
        for level in range(_LEVELS):
            for index in stream_ends:
                for path, request in self._message_changes(self._requests[index], level):
                    yield Change(path, _with_item(self._requests, index, request))

    def _message_changes(self, message: Any, level: int) -> Iterator[Change]:
        """Yield the changes of a message in the fields that lie `level` sub-messages down."""
        fields = free_fields(type(message))
        masks = [field for field in fields if is_mask(field.cls) and not is_collection(field)]
        real_paths = self._real_paths(type(message)) if masks else []
        values = values_of(message)
        for field in self._random.sample(fields, len(fields)):
            for inner_path, value in self._field_changes(field, values.get(field.name), level):
                path = f".{field.proto_name}{inner_path}"
                changed = _with_field(message, field, value)
                yield Change(path, changed)
                # An update ignores a field that its mask leaves out.
                covering = [mask_path for mask_path in real_paths if _covers(mask_path, path)]
                for mask in masks:
                    yield from (Change(path, _with_mask(changed, mask, mask_path)) for mask_path in covering)
        if level == 0:
            for mask in masks:
                for mask_path in (*real_paths, *_ODD_MASK_PATHS):
                    yield Change(f".{mask.proto_name}", _with_mask(message, mask, mask_path))

    def _real_paths(self, cls: type) -> list[str]:
        """Return each path that a mask in the message `cls` may mean, once."""
        return list(dict.fromkeys(mask_paths(cls, self._method.reply_type, nested=True)))

    def _field_changes(self, field: FieldPlan, value: Any, level: int) -> Iterator[Change]:
        """Yield the changes of a field's value, where None means unset."""
        if value is None:
            value = self._drawer.filler(field)
        elif level == 0 and not field.required:
            yield Change("", None)
        if is_collection(field):
            yield from self._collection_changes(field, value, level)
        else:
            yield from self._item_changes(field, value, level)

    def _collection_changes(self, field: FieldPlan, items: Any, level: int) -> Iterator[Change]:
        """Yield the changes of the first item of a list or a map. A map also gets that item under other keys."""
        first_key = next(iter(items)) if field.key else 0
        first_item = items[first_key]
        for path, item in self._item_changes(field, first_item, level):
            yield Change(path, _with_item(items, first_key, item))
        if field.key and level == 0:
            for key in self._scalars(field.key, word_of(field.name)):
                yield Change("", _with_item(items, key, first_item))

    def _item_changes(self, field: FieldPlan, item: Any, level: int) -> Iterator[Change]:
        if level == 0:
            yield from (Change("", replacement) for replacement in self._replacements(field))
        else:
            yield from self._message_changes(item, level - 1)

    def _replacements(self, field: FieldPlan) -> list[Any]:
        if field.kind == "message":
            return [self._drawer.empty(field.cls)]
        if field.kind in extremes.LISTED_KINDS:
            return extremes.listed_values(field)[-_MOST_LISTED_VALUES:]
        return self._scalars(field.wrapped or field.kind, word_of(field.name))

    def _scalars(self, kind: str, word: str) -> list[Any]:
        values = self._promising_values(word) + extremes.FOR_VARYING[python_type(kind)]
        return list(dict.fromkeys(value for value in values if fits(kind, value)))

    def _promising_values(self, word: str) -> list[Any]:
        """Return values of any type that may lead a handler to further work."""
        if is_delete(self._method):
            return []  # it would delete the resources that the other methods need most
        return [
            1,  # a page of this size has a token in its reply,
            self._replied.get(word),  # and that token leads to the next page
            *self._memory.known_pool(word)[:_MOST_KNOWN_VALUES],
            *self._memory.commonest(word, _MOST_COMMON_VALUES),  # parents with many children are among these
        ]


def _covers(mask_path: str, path: str) -> bool:
    """Return whether a mask's path is a part of a change's path, as `author` is of `.book.author.surname`."""
    return f".{mask_path}." in f"{path}."


def _with_item(items: Any, key: Any, item: Any) -> Any:
    """Return a copy of a list or a map with one item set."""
    changed = items.copy()
    changed[key] = item
    return changed


def _with_field(message: Any, field: FieldPlan, value: Any) -> Any:
    """Return a copy of a message with one field set, and without the other members of the field's oneof."""
    values = values_of(message)
    if field.oneof:
        values |= {member.name: None for member in free_fields(type(message)) if member.oneof == field.oneof}
    values[field.name] = value
    return build(type(message), **values)


def _with_mask(message: Any, mask: FieldPlan, path: str) -> Any:
    """Return a copy of a message whose mask has only this path."""
    mask_class: Any = mask.cls
    values = values_of(message)
    values[mask.name] = mask_class(paths=[path])
    return build(type(message), **values)
