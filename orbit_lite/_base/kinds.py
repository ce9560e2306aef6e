"""The error for an argument of the wrong kind.

Mocks and stand-ins must pass. So a constructor asks only for an attribute that it needs anyway. Code that runs for each
call comes here only on a failure, as from an `except` clause, which costs a successful call nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import CoroutineType
from typing import TypeVar

T = TypeVar("T")


def wrong_kind(name: str, value: object, expected: str) -> TypeError:
    """Return the error for the argument `name`. It shows only the class of the value, which may be a secret."""
    found = type(value).__name__
    if isinstance(value, type):
        found = f"the class {value.__name__}"
    elif isinstance(value, CoroutineType):
        found = "a coroutine; is an `await` missing?"
    return TypeError(f"{name}: must be {expected}, not {found}")


def check_kind(name: str, value: object, kind: type | str, *attributes: str) -> None:
    """Raise TypeError unless the argument `name` is an instance of `kind`, or has any of the attributes.

    Args:
        kind: a class, or the words for a kind that has no single class.
    """
    for attribute in attributes:
        if hasattr(value, attribute) and value is not kind:
            return
    if isinstance(kind, str):
        raise wrong_kind(name, value, kind) from None
    if not isinstance(value, kind):
        raise wrong_kind(name, value, f"an instance of {kind.__name__}") from None


def checked_items(name: str, values: Iterable[T], kind: type | str, attribute: str) -> tuple[T, ...]:
    """Return the items of the argument `name`, after `check_kind` of each. This uses up a generator."""
    check_kind(name, values, "a list", "__iter__", "__getitem__")
    items = tuple(values)
    for position, item in enumerate(items):
        if not hasattr(item, attribute):
            check_kind(f"{name}[{position}]", item, kind)
    return items
