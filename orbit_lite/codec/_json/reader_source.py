"""Compile the functions that build a message, or the value of one field, from what `json.loads` returns.

source.py explains the names in the code. `r` is the Reader, and `v` the member `key` of the object `value`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.extensions import known_extensions
from orbit_lite.codec._json.messages import Json, name_of, shown
from orbit_lite.codec._json.source import (
    Function,
    Link,
    Names,
    OnFirstUse,
    function_of,
    inside,
    member_function,
    usual_test,
    with_step,
)
from orbit_lite.codec._json.tables import Column, Table
from orbit_lite.codec.encoder import _choose
from orbit_lite.codec.plan import UNSET, FieldPlan
from orbit_lite.codec.redaction import can_hold_secret

#: Returns the code that stores the value of an expression.
Store = Callable[[str], str]

#: Tests for text that is an integer of 63 bits.
_DIGITS = "type(v) is str and len(v) < 19 and v.isascii() and v.isdigit() and v[0] != '0'"


def message_reader(table: Table, link: Link) -> Function:
    """Return `read(r, value, depth)`, which returns a message."""
    plan = table.plan
    by_attribute = plan.hookless and not table.is_wide  # asking for the `__dict__` would make one
    positions = {column: i for i, column in enumerate(table.columns.values())}
    names = _NAMES | {"table": table, "cls": plan.cls, "blank": plan.new}
    names["index"] = {key: positions[column] for key, column in table.by_key.items()}
    lines = ["if depth <= 0: raise TooDeep"]
    lines.append("if type(value) is not dict and not isinstance(value, dict): raise no_object(cls, value)")
    if plan.oneofs or not plan.lean:
        lines.append("m, d = blank()")
    else:
        lines.append("m = new(cls)" if by_attribute else "m = new(cls)\nd = m.__dict__")
    if table.is_wide:
        columns = list(positions)
        names["readers"] = OnFirstUse(lambda x: _member_reader(table, columns[x], link))
        known = "readers[x](r, d, value, key, v, depth)"
    else:
        branches = [(i, _member(i, column, names, by_attribute=by_attribute)) for column, i in positions.items()]
        known = _choose(branches) if branches else "pass"
    loop = f"try: x = index[key]\nexcept KeyError: pass\nelse:\n{inside(known)}\n  continue"
    loop += "\nr.unknown(table, m, key, v, depth)"
    members = f"for key, v in value.items():\n{inside(loop)}"
    lines.append(with_step(members, "step_of(table, key)", "field_of(table, key)"))
    if table.required:
        lines.append("r.check_required(table, m)")
    return function_of("r, value, depth", [*lines, "return m"], names, link)


def field_reader(column: Column, link: Link) -> Function:
    """Return `read(r, v, depth)`, which returns the whole value of a field, or UNSET for an ignored enum value."""
    names = dict(_NAMES)
    return function_of("r, v, depth", [_field(0, column, "return {}".format, names)], names, link)


def _member_reader(table: Table, column: Column, link: Link) -> Function:
    """Return the function that stores one field of a wide class."""
    names: Names = {"table": table}
    code = _member(0, column, names, by_attribute=False)
    return member_function("r, d, value, key, v, depth", code, _NAMES, names, link)


# ---------------------------------------------------------------- source


def _member(i: int, column: Column, names: Names, *, by_attribute: bool) -> str:
    """Return code that converts a member of a JSON object, and stores it in the message."""
    names |= {f"n{i}": column.name, f"g{i}": column.field.oneof}

    def store(read: str) -> str:
        if column.field.oneof is None:
            return f"m.attr{i} = {read}" if by_attribute else f"d[n{i}] = {read}"
        check = f"if g[g{i}] is not None: raise second_member(table, value, g[g{i}])"
        return f"d[n{i}] = {read}\ng = d['_group_current']\n{check}\ng[g{i}] = n{i}"

    def store_if_known(read: str) -> str:
        return f"v = {read}\nif v is not unset:\n{inside(store('v'))}"

    code = _field(i, column, store_if_known if column.is_single and column.field.kind == "enum" else store, names)
    if not column.takes_null:
        code = f"if v is not None:\n{inside(code)}"
    if len(column.keys) < 2:
        return code
    names |= {f"a{i}": column.keys[0], f"k{i}": column.keys[1]}
    may_repeat = f"a{i} in value and k{i} in value" if len(column.keys) == 2 else "True"
    return f"if {may_repeat}: check_once(table, value, key)\n{code}"


def _field(i: int, column: Column, store: Store, names: Names) -> str:
    """Return code that converts and stores `v`, the whole value of a field."""
    one = _one(i, column, names)
    if column.is_single:
        return store(one)
    result = store("without_ignored(items)" if column.field.kind == "enum" else "items")
    if column.field.key is None:
        start = "if type(v) is not list and not isinstance(v, list): raise unexpected('a list', v)\nitems = []"
        loop = with_step(f"for v in v: items.append({one})", "f'[{len(items)}]'")
        return f"{start}\n{loop}\n{result}"
    names[f"kind{i}"] = column.field.key
    key = f"new_key(kind{i}, name, items)"
    if column.field.key.endswith("string"):
        key = f"name if type(name) is str and name.isascii() else {key}"
    start = "if not isinstance(v, dict): raise unexpected('an object (a map)', v)\nitems = {}"
    loop = with_step(f"for name, v in v.items():\n  k = {key}\n  items[k] = {one}", "entry(name)")
    return f"{start}\n{loop}\n{result}"


def _one(i: int, column: Column, names: Names) -> str:
    """Return an expression that converts `v`, a single value such as a list's item."""
    names[f"c{i}"] = column
    other = f"r.single(c{i}, v, depth)"
    if column.is_message:
        names[f"sub{i}"] = column.cls
        read = f"sub{i}(r, v, depth - 1)"
        return read if column.is_single else f"{read} if v is not None else {other}"
    if column.read is None:
        names[f"members{i}"] = getattr(column.cls, "_by_json_name", column.cls._member_map_)
        return f"members{i}[v] if type(v) is str and v in members{i} else {other}"
    names[f"r{i}"] = column.read
    usual = usual_test(column)
    read = f"v if {usual} else r{i}(v)" if usual else f"r{i}(v)"
    return f"int(v) if {_DIGITS} else {read}" if column.field.kind in leaves.WIDE else read


# ---------------------------------------------------------------- what the source calls


def _check_once(table: Table, members: Mapping[str, Json], name: str) -> None:
    """Raise ValueError if an earlier member of an object is another name of the same field."""
    column = table.by_key[name]
    if sum(key in members for key in column.keys) < 2:
        return
    first = next(key for key in members if key in column.keys)
    if first != name:
        raise ValueError(f"the same field is given as {shown(first)} too")


def _second_member(table: Table, members: Mapping[str, Json], chosen: str) -> ValueError:
    """Return the error for an object that sets a further member of the oneof in which the field `chosen` is set."""
    column = table.columns[chosen]
    first = next(key for key in members if key in column.keys)
    return ValueError(f"{shown(first)} is given too, and only one of {column.field.oneof} may be")


def _no_object(cls: Any, value: Json) -> ValueError:
    """Return the error for a value in place of a message's object. A text may be unparsed JSON with its secrets."""
    expected = f"an object ({name_of(cls)})"
    if isinstance(value, str) and can_hold_secret(cls):
        return ValueError(f"expected {expected}, got a string, which is not shown because it may have a secret")
    return leaves.unexpected(expected, value)


def _field_of(table: Table, key: Any) -> FieldPlan | None:
    """Return the field or the extension that a member of an object stands for, if any."""
    found = table.by_key.get(key) or known_extensions(table.cls).get(key)
    return None if found is None else found.field


def _new_key(kind: str, name: Any, entries: Mapping[Any, Any]) -> Any:
    try:
        key = leaves.read_key(kind, name)
    except ValueError as error:
        raise ValueError(f"the key: {error}") from None
    if key in entries:
        raise ValueError(f"the key {key} is given twice")
    return key


def _without_ignored(items: list[Any] | dict[Any, Any]) -> list[Any] | dict[Any, Any]:
    if isinstance(items, list):
        return [item for item in items if item is not UNSET]
    return {key: item for key, item in items.items() if item is not UNSET}


_NAMES: Names = {
    "check_once": _check_once,
    "field_of": _field_of,
    "new": object.__new__,
    "new_key": _new_key,
    "no_object": _no_object,
    "second_member": _second_member,
    "step_of": lambda table, key: f".{key if key in table.by_key else shown(key)}",
    "unexpected": leaves.unexpected,
    "without_ignored": _without_ignored,
}
