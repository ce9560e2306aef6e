"""What the sources of JSON's readers and writers share, and how they become functions.

Code made for one class is about twice as fast as a generic loop. As in encoder.py, the code itself converts only the
usual values of a field. It passes every other value to the field's `Column`, which converts the value or raises.

The function of a wide class is only a loop over what the message holds. Each field gets a function of its own when it
first occurs. Fields of one type share the code.

Only generated identifiers and integers enter the source. For field `i`, these are `n{i}` (its name), `c{i}` (its
column), `k{i}` (its key) and `sub{i}` (the function of its class). `v` is a value, `m` a message, and `d` the
message's `__dict__`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from textwrap import indent
from typing import Any

from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.messages import TooDeep, at, member
from orbit_lite.codec._json.tables import Column
from orbit_lite.codec.compile import _compiled
from orbit_lite.codec.plan import UNSET
from orbit_lite.codec.redaction import without_secret

Names = dict[str, Any]
Function = Callable[..., Any]
#: Returns the function for the class of a sub-message.
Link = Callable[[type[Any]], Function]

_NAMES: Names = {
    "TooDeep": TooDeep,
    "at": at,
    "entry": partial(member, ""),
    "unset": UNSET,
    "without_secret": without_secret,
}

#: The compiled sources of `member_function`. There is one for each type of field, whatever the schemas.
_ENCLOSERS: dict[str, Function] = {}


def function_of(parameters: str, lines: list[str], names: Names, link: Link) -> Function:
    """Compile a function with this body. In `names`, each `sub{i}` is a class, which `link` replaces at its first use.

    Linking it now would never end for a message that contains itself.
    """

    def first(name: str, *arguments: object) -> object:
        linked = link(names[name])
        free_names[name] = linked
        return linked(*arguments)

    stubs = {name: partial(first, name) for name in names if name.startswith("sub")}
    source = f"def convert({parameters}):\n" + inside("\n".join(lines))
    function = _compiled("convert", source, _NAMES | names | stubs)
    free_names: Names = function.__globals__
    return function


def member_function(parameters: str, code: str, shared: Names, own: Names, link: Link) -> Function:
    """Return the function for one field of a wide class. It is a closure over the field's `own` names."""
    own = {name: link(value) if name.startswith("sub") else value for name, value in own.items()}
    body = f"def member({parameters}):\n{inside(code)}\nreturn member"
    source = f"def enclose({', '.join(own)}):\n{inside(body)}"
    if source not in _ENCLOSERS:
        _ENCLOSERS[source] = _compiled("enclose", source, _NAMES | shared)
    function: Function = _ENCLOSERS[source](*own.values())
    return function


class OnFirstUse(dict[Any, Function]):
    """The functions for the fields of a wide class. `make` returns the function for a key that is missing."""

    def __init__(self, make: Callable[[Any], Function]) -> None:
        self._make = make

    def __missing__(self, key: object) -> Function:
        function = self._make(key)
        self[key] = function
        return function


def inside(code: str) -> str:
    return indent(code, "  ")


def with_step(code: str, step: str, field: str = "None") -> str:
    """Return code that puts the expression `step` in front of the path of any error in `code`.

    Args:
        field: an expression for the plan of the field that the step enters, if it enters one.
    """
    handler = f"error = without_secret({field}, error)\nraise at({step}, error) from error.__cause__"
    return f"try:\n{inside(code)}\nexcept ValueError as error:\n{inside(handler)}"


def usual_test(column: Column) -> str:
    """Return a quick test for values `v` that are surely valid, or "" if the field's type has no such test."""
    if column.usual is int:  # CPython compares integers below 2**30 faster
        return f"type(v) is int and 0 <= v <= {2**63 - 1 if column.field.kind in leaves.WIDE else 2**30 - 1}"
    if column.usual is str:
        return "type(v) is str and v.isascii()"
    if column.usual is bool:
        return "type(v) is bool"
    return "type(v) is float and -1e38 < v < 1e38" if column.field.kind == "double" else ""
