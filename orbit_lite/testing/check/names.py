"""Find and replace names: the texts and ids in a message, by which one call refers to what another call has stored."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import betterproto
from betterproto.casing import snake_case

from orbit_lite.converters.presence import build
from orbit_lite.testing.check.schema import is_mask, values_of

_END_ITEMS = 3  # read at each end of a list or a map, where its oldest and its newest items are
_MAIL_ADDRESS = re.compile(r"(?P<mailbox>[^@]+)@(?P<domain>[\w.-]+\.[A-Za-z]+)")


class Name(NamedTuple):
    """A value that may name something in a service.

    Attributes:
        word: the word of its field; see `word_of`.
        value: a text, bytes or an integer id.
    """

    word: str
    value: Any


class Part(NamedTuple):
    """A message or a scalar within a larger value.

    Attributes:
        key: says which fields can take the value: the class of a message, or the word of a scalar's field.
        value: the message or the scalar.
        path: where it is, as Python, such as `[0].book.title`.
    """

    key: Any
    value: Any
    path: str


def word_of(field_name: str) -> str:
    """Return the word by which fields match: `id` for `id`, `order_id` and `order_ids`, and `name` for `parent`."""
    last_word = field_name.rstrip("_").rpartition("_")[2]
    return last_word.removesuffix("s").replace("parent", "name")


def walk(value: Any, word: str = "", path: str = "") -> Iterator[Part]:
    """Yield each message and scalar in a value. Of a long list or map, only the ends count."""
    if isinstance(value, list | dict):
        keys = list(value if isinstance(value, dict) else range(len(value)))
        del keys[_END_ITEMS:-_END_ITEMS]
        for key in keys:
            yield from walk(value[key], word, f"{path}[{key!r}]")
    elif not isinstance(value, betterproto.Message):
        yield Part(word, value, path)
    elif not is_mask(type(value)):  # a mask's paths name nothing that a service stores
        yield Part(type(value), value, path)
        for field_name, item in values_of(value).items():
            yield from walk(item, word_of(field_name), f"{path}.{field_name}")
            if field_name == "name" and type(item) is str:  # a field `bucket` takes the name of a `Bucket`
                class_word = word_of(snake_case(type(value).__name__))
                yield Part(class_word, item, f"{path}.name")


def names_in(messages: list[Any]) -> dict[Name, str]:
    """Return the path of each name in some messages."""
    paths = {}
    for word, value, path in walk(messages):
        is_text = type(value) in (str, bytes)
        is_id = type(value) is int and word == "id"  # other integers are too often equal by chance
        if (is_text or is_id) and value:
            paths[Name(word, value)] = path
    return paths


def unused_value(name: Name, number: int) -> Any:
    """Return a value like that of a name, which an unused number makes new to the service."""
    if isinstance(name.value, int):
        return name.value + number
    if isinstance(name.value, bytes):
        return name.value + str(number).encode()
    address = _MAIL_ADDRESS.fullmatch(name.value)
    if address:  # no domain ends in a digit
        return f"{address['mailbox']}{number}@{address['domain']}"
    return f"{name.value}{number}"


def renamed(value: Any, replacements: Mapping[Name, Any], word: str = "") -> Any:
    """Return a copy of a value with some names replaced. Without replacements, return the value itself."""
    if not replacements:
        return value
    if isinstance(value, list):
        return [renamed(item, replacements, word) for item in value]
    if isinstance(value, dict):
        return {key: renamed(item, replacements, word) for key, item in value.items()}
    if isinstance(value, betterproto.Message):
        values = {field: renamed(item, replacements, word_of(field)) for field, item in values_of(value).items()}
        return build(type(value), **values)
    if type(value) in (str, bytes, int):
        return replacements.get(Name(word, value), value)
    return value
