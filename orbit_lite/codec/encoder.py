"""Write the source of a function that encodes one message class. Code made for the class is faster than a generic loop.

The function reads the instance's `__dict__`, without betterproto's attribute hooks, and appends to one list. It encodes
sub-messages first, so it knows their sizes when it writes the lengths. It writes:

- a scalar without presence, when it is not the default (-0.0 is not the default);
- an `optional` field or wrapper, when it is not None;
- the member of a oneof that `_group_current` names;
- a sub-message, when it has content, or was decoded, assigned to or constructed with arguments (`_serialized_on_wire`).
  Reading an unset field of a plain betterproto class stores an empty sub-message, which is not written. The sub-message
  in `Outer(inner=Inner())` looks the same, so it is written only for classes that derive from codec.Message;
- a Timestamp or Duration, when it is set, even to the epoch or zero. The default that a read has stored
  (plan.READ_TIMESTAMP) is not written.

Known fields are written in the order of their numbers, then the unknown fields as they were received.

The compiled code itself writes only the usual values of a field. It passes every other value to an ordinary function of
this module, which writes the value or raises. So no value is skipped just because it is false.

Only generated identifiers and integers enter the source. The dict `names` binds the names from a schema to identifiers.
For field `i`, these are `n{i}` (its name), `t{i}` (its tag), `h{i}` (its `head_table`), `c{i}` (its class), `e{i}` (the
encoder of that class) and `w{i}` (its ordinary function). `v` is the value, and `o` the list of parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import groupby
from textwrap import indent
from typing import Any, NamedTuple

from orbit_lite.codec._given import entries_to_send, list_to_send
from orbit_lite.codec._rows import LEAST_ROWS, may_have_rows
from orbit_lite.codec.plan import (
    READ_DURATION,
    READ_TIMESTAMP,
    UNSET,
    FieldPlan,
    Label,
    MessagePlan,
    converted,
    has_content,
    plan_of,
    raw_state,
)
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.values import NanoDatetime, NanoTimedelta, write_duration, write_timestamp
from orbit_lite.codec.wire import GROUP_END, GROUP_START, LEN, head_table, tag_of, varint

__all__ = ["encoder_source", "wrapper_writer"]

Names = dict[str, object]
Writer = Callable[[Any], bytes]

#: Fields up to this number look up their tag and the next byte in a table (5 KB each). Higher fields concatenate them.
_TABLED = 127

#: The kinds whose positive numbers are plain varints, each with its largest number.
_WHOLE = {"int32": 2**31 - 1, "int64": 2**63 - 1, "uint32": 2**32 - 1, "uint64": 2**64 - 1}

#: With more members than this, it is faster to look up the chosen member of a oneof than to test for each.
_FEW_MEMBERS = 6


class _Time(NamedTuple):
    """How to encode a Timestamp, or a Duration.

    Attributes:
        write: converts a Python value to the encoded fields of the Timestamp or Duration.
        classes: the exact classes that values usually have, such as `datetime`.
        only_read: the object that a program gets when it reads the field while it is unset. A field that holds this
            very object still counts as unset, and is not encoded.
    """

    write: Writer
    classes: tuple[type, ...]
    only_read: object


_TIMES = {
    "timestamp": _Time(write_timestamp, (datetime, NanoDatetime), READ_TIMESTAMP),
    "duration": _Time(write_duration, (timedelta, NanoTimedelta), READ_DURATION),
}

_MISSING = "raise ValueError('a required field is not set')"


# ---------------------------------------------------------------- source


def encoder_source(plan: MessagePlan) -> tuple[str, Names]:
    """Return the source of `encode(m)` and the values of its free names.

    The caller must replace each FieldPlan among the values by the function that encodes that field's sub-message.
    """
    names: Names = {
        "converted": converted,
        "entries_of": _entries_of,
        "has_content": has_content,
        "items_of": _items_of,
        "state": raw_state,
        "unset": UNSET,
        "varint": varint,
    }
    names |= {f"k{index}": oneof for index, oneof in enumerate(plan.oneofs)}
    lines = ["d = m.__dict__" if plan.lean else "d = state(m)", "o = []"]
    for oneof, run in groupby(enumerate(plan.fields), key=lambda item: item[1].oneof):
        if oneof is None:
            lines += [_field(i, field, plan, names) for i, field in run]
        else:
            lines.append(_oneof(plan.oneofs.index(oneof), list(run), plan, names))
    lines.append("if '_unknown_fields' in d: o.append(d['_unknown_fields'])")
    lines.append("return b''.join(o)")
    return "def encode(m):\n" + _inside("\n".join(lines)), names


def _inside(text: str) -> str:
    return indent(text, "  ")


def _field(i: int, field: FieldPlan, plan: MessagePlan, names: Names) -> str:
    """Return code that writes a field if it is present. The field must not be a member of a oneof."""
    code = _write(i, field, plan, names)
    if not plan.lean:
        return code
    code = f"if n{i} in d:\n{_inside(code)}"
    return f"{code}\nelse: {_MISSING}" if field.required else code


def _oneof(group: int, members: Sequence[tuple[int, FieldPlan]], plan: MessagePlan, names: Names) -> str:
    """Return the code that encodes whichever of `members` is set, if any.

    `members` are fields of one oneof that follow each other in the message. The oneof may have further members
    elsewhere.
    """
    branches = [(i, _write(i, field, plan, names)) for i, field in members]
    chosen = f"d['_group_current'][k{group}]"
    if len(members) <= _FEW_MEMBERS:
        code = f"x = {chosen}\n" + "\nel".join(f"if x == n{i}:\n{_inside(branch)}" for i, branch in branches)
    else:
        index = f"index{members[0][0]}"
        elsewhere = dict.fromkeys([None, *(field.name for field in plan.fields)], -1)
        names[index] = elsewhere | {field.name: i for i, field in members}
        code = f"x = {index}[{chosen}]\nif x >= 0:\n{_inside(_choose(branches))}"
    return f"if '_group_current' in d:\n{_inside(code)}"


def _choose(branches: Sequence[tuple[int, str]]) -> str:
    """Return code that finds the branch with the number `x` by binary search, and runs it. `branches` is sorted."""
    if len(branches) == 1:
        return branches[0][1]
    middle = len(branches) // 2
    lower = _choose(branches[:middle])
    upper = _choose(branches[middle:])
    return f"if x < {branches[middle][0]}:\n{_inside(lower)}\nelse:\n{_inside(upper)}"


def _write(i: int, field: FieldPlan, plan: MessagePlan, names: Names) -> str:
    """Return code that reads a field from the message's `__dict__` (`d`), and encodes it unless it is unset."""
    tag = _tag(field)
    names.update({f"n{i}": field.name, f"t{i}": varint(tag), f"c{i}": field.cls})
    if field.number <= _TABLED:
        names[f"h{i}"] = head_table(tag)
    if field.kind == "message":
        names[f"e{i}"] = field
    if field.label is Label.MAP:
        code = f"for k, v in v.items() if type(v) is dict else entries_of(v):\n{_inside(_entry(i, field, names))}"
    elif field.label is Label.REPEATED:
        code = f"if type(v) is not list: v = items_of(m, n{i})\n{_items(i, field, names)}"
    elif field.kind == "message":
        code = _sub_message(i, field, names)
    elif _checks_itself(field):
        code = _unchecked_single(i, field, plan, names)
    else:
        code = _value(i, field, names)
    return f"v = d[n{i}]\n{code}"


def _tag(field: FieldPlan) -> int:
    scalar = SCALARS.get(field.kind)
    if field.delimited:
        return tag_of(field.number, GROUP_START)
    if scalar is None or field.packed or field.label is Label.MAP:
        return tag_of(field.number, LEN)
    return tag_of(field.number, scalar.wire_type)


def _body(i: int, field: FieldPlan, names: Names) -> str:
    """Return code that writes a field whose content is already encoded in the variable `b`.

    The code writes the tag, the length and then `b`. For a group, it writes the start tag, `b` and the end tag.
    """
    if field.delimited:
        names[f"u{i}"] = varint(tag_of(field.number, GROUP_END))
        return f"o.append(t{i})\no.append(b)\no.append(u{i})"
    if field.number > _TABLED:
        return f"o.append(t{i} + varint(len(b)))\no.append(b)"
    return f"n = len(b)\nif n < 128: o.append(h{i}[n])\nelse: o.append(t{i} + varint(n))\no.append(b)"


def _items(i: int, field: FieldPlan, names: Names) -> str:
    """Return code that writes the list `v`."""
    if field.packed:
        names[f"w{i}"] = _packer(field)
        return f"if v:\n  b = w{i}(v)\n{_inside(_body(i, field, names))}"
    if _checks_itself(field):
        return f"for v in v:\n{_inside(_unchecked(i, field, names))}"
    if field.kind != "message":
        return f"for v in v:\n{_inside(_value(i, field, names))}"
    item = f"b = e{i}(v if type(v) is c{i} else converted(v, c{i}))\n{_body(i, field, names)}"
    loop = f"for v in v:\n{_inside(item)}"
    if not may_have_rows(field):
        return loop
    names[f"rows{i}"] = field
    return f"if not rows{i} or len(v) < {LEAST_ROWS} or not rows{i}(v, o):\n{_inside(loop)}"


def _entry(i: int, field: FieldPlan, names: Names) -> str:
    """Return the source code that encodes one map entry, from the variables `k` (the key) and `v` (the value).

    As in protobuf's own runtimes, both are written even if they have default values.
    """
    key = SCALARS[field.key or ""]
    scalar = SCALARS.get(field.kind)
    names[f"key_tag{i}"] = varint(tag_of(1, key.wire_type))
    names[f"value_tag{i}"] = varint(tag_of(2, LEN if scalar is None else scalar.wire_type))
    names[f"key{i}"] = key.write
    start = f"key_tag{i} + key{i}(k) + value_tag{i}"
    if field.kind == "message":
        code = f"b = e{i}(v if type(v) is c{i} else converted(v, c{i}))\nb = {start} + varint(len(b)) + b"
    else:
        names[f"w{i}"] = value_writer(field)
        code = f"b = {start} + w{i}(v)"
    return f"{code}\n{_body(i, field, names)}"


def _sub_message(i: int, field: FieldPlan, names: Names) -> str:
    """Return code that writes the single sub-message `v` if it is present."""
    names[f"w{i}"] = partial(_message_or_none, field)
    body = _body(i, field, names)
    if field.label is not Label.IMPLICIT:
        code = f"b = e{i}(v)\n{body}"
    elif field.required or _has_required(field.cls):  # a sub-message that was only read must not be checked
        code = f"if v._serialized_on_wire or has_content(v):\n  b = e{i}(v)\n{_inside(body)}"
        if field.required:
            code += f"\nelse: {_MISSING}"
    else:
        code = f"b = e{i}(v)\nif b or v._serialized_on_wire:\n{_inside(body)}"
    return f"if type(v) is c{i} or (v := w{i}(v)) is not None:\n{_inside(code)}"


def _has_required(cls: Any) -> bool:
    # Avoid the class's plan: building it needs all classes of its fields, although this field may never be used.
    return any(getattr(one.metadata.get("betterproto"), "required", False) for one in cls.__dataclass_fields__.values())


def _checks_itself(field: FieldPlan) -> bool:
    """Return whether the generated encoder can skip the type test for a field's value.

    That is so for string fields and plain integer fields with a number up to 127. For them, `_unchecked` generates code
    that raises an exception by itself if the value has a wrong type.
    """
    return field.number <= _TABLED and (field.kind in _WHOLE or field.kind in ("string", "lax_string"))


def _unchecked(i: int, field: FieldPlan, names: Names) -> str:
    """Return code that writes the integer or string `v`, without a test of its type."""
    names[f"w{i}"] = _field_writer(field)
    if field.kind in _WHOLE:
        large = f"t{i} + varint(v) if type(v) is int and 0 < v <= {_WHOLE[field.kind]} else w{i}(v)"
        return f"o.append(h{i}[v] if 0 <= v < 128 else {large})"
    encode = "b = v.encode()"
    if field.kind == "lax_string":
        encode = f"try: {encode}\nexcept UnicodeEncodeError: b = v.encode('utf-8', 'surrogateescape')"
    return f"{encode}\n{_body(i, field, names)}"


def _unchecked_single(i: int, field: FieldPlan, plan: MessagePlan, names: Names) -> str:
    """Return the code that encodes the variable `v`, the integer or string of a non-repeated field, if it is set.

    A falsy value is not encoded. But it may have a wrong type, such as `[]`. So unless it is the field's default, the
    code passes it to the field's general encoding function `w{i}`, which checks the type.
    """
    test = "v" if field.label is Label.IMPLICIT else "v is not None"
    if plan.hookless or not plan.lean:  # a hook would have kept UNSET out
        test += " and v is not unset"
    names[f"default{i}"] = SCALARS[field.kind].default
    return f"if {test}:\n{_inside(_unchecked(i, field, names))}\nelif v is not default{i}: w{i}(v)"


def _value(i: int, field: FieldPlan, names: Names) -> str:
    """Return the code that encodes the variable `v`, the value of a field that is not a message.

    Common values are encoded inline. For all others, the code calls the field's general encoding function, `w{i}`.
    """
    names[f"w{i}"] = _field_writer(field)
    otherwise = f"o.append(w{i}(v))"
    usual = _usual_value(i, field, names) if field.number <= _TABLED else None
    if usual is None:
        return otherwise
    test, code = usual
    return f"if {test}:\n{_inside(code)}\nelse: {otherwise}"


def _usual_value(i: int, field: FieldPlan, names: Names) -> tuple[str, str] | None:
    """Return the fast path for a field's usual values, as a test and the code to run if it passes, or None.

    For a field without presence, the code omits the default value.
    """
    omits_default = field.label is Label.IMPLICIT
    kind = field.kind
    if kind == "enum":
        write = _field_writer(field)
        names[f"members{i}"] = {member: write(member) for member in field.cls}  # type: ignore[union-attr]  # an enum
        return f"(type(v) is c{i} or type(v) is int) and v in members{i}", f"o.append(members{i}[v])"
    if kind in _TIMES:
        time = _TIMES[kind]
        names.update({f"write{i}": time.write, f"classes{i}": time.classes, f"only_read{i}": time.only_read})
        return f"type(v) in classes{i} and v is not only_read{i}", f"b = write{i}(v)\n{_body(i, field, names)}"
    if kind == "wrapper":
        return None
    scalar = SCALARS[kind]
    if scalar.zigzag:
        code = f"x = v + v if v >= 0 else -v - v - 1\no.append(h{i}[x] if x < 128 else w{i}(v))"
    elif kind == "bool":
        code = f"o.append(h{i}[v])"
    elif kind == "bytes":
        code = f"b = v\n{_body(i, field, names)}"
    elif kind == "float" and omits_default:  # a tiny double is rounded to the default
        names[f"pack{i}"] = scalar.write
        return "type(v) is float", f"b = pack{i}(v)\nif b != b'\\0\\0\\0\\0': o.append(t{i} + b)"
    else:
        names[f"pack{i}"] = scalar.write
        code = f"o.append(t{i} + pack{i}(v))"
    test = f"type(v) is {type(scalar.default).__name__}"
    if not omits_default:
        return test, code
    if kind == "double":  # -0.0 is false, and is written
        return f"{test} and v", code
    return test, f"if v:\n{_inside(code)}"


# ---------------------------------------------------------------- ordinary functions, for all values


def value_writer(field: FieldPlan) -> Writer:
    """Return a function that encodes one value of a non-message field into the bytes that follow the field's tag."""
    if field.closed:
        return partial(_write_member, field.cls)
    if field.kind in SCALARS:
        return SCALARS[field.kind].write
    write_body = _TIMES[field.kind].write if field.kind in _TIMES else wrapper_writer(field.wrapped)
    if field.delimited:
        group_end = varint(tag_of(field.number, GROUP_END))
        return lambda value: write_body(value) + group_end

    def write(value: object) -> bytes:
        body = write_body(value)
        return varint(len(body)) + body

    return write


def wrapper_writer(kind: str | None) -> Writer:
    """Return a function that encodes a scalar as the body of its wrapper message, such as Int32Value for int32."""
    scalar = SCALARS[kind or ""]
    tag = varint(tag_of(1, scalar.wire_type))
    zero = scalar.write(scalar.default)

    def write(value: object) -> bytes:
        body = scalar.write(value)
        return tag + body if body != zero else b""

    return write


def _write_member(closed_enum: Any, value: object) -> bytes:
    written = SCALARS["enum"].write(value)
    closed_enum(value)  # raises for a number that it does not name
    return written


def _field_writer(field: FieldPlan) -> Writer:
    """Return a function that encodes a value together with its tag. It returns b"" for a value that is not sent."""
    tag = varint(_tag(field))
    write = value_writer(field)
    if field.label is Label.REPEATED:
        return lambda value: tag + write(value)
    is_implicit = field.label is Label.IMPLICIT
    scalar = SCALARS.get(field.kind)
    omitted = scalar.write(scalar.default) if is_implicit and scalar is not None else None
    only_read = _TIMES[field.kind].only_read if is_implicit and field.kind in _TIMES else None

    def write_if_set(value: object) -> bytes:
        if value is None or value is UNSET or value is only_read:
            _check_optional(field)
            return b""
        written = write(value)
        return b"" if written == omitted else tag + written

    return write_if_set


def _packer(field: FieldPlan) -> Writer:
    if field.closed:
        write = value_writer(field)
        return lambda values: b"".join(map(write, values))
    return SCALARS[field.kind].pack


def _check_optional(field: FieldPlan) -> None:
    if field.required:
        raise ValueError("a required field is not set")


def _message_or_none(field: FieldPlan, value: object) -> object:
    if value is None or value is UNSET:
        _check_optional(field)
        return None
    return converted(value, field.cls)  # type: ignore[arg-type]  # a message field has a class


def _items_of(message: Any, name: str) -> list[object]:
    """Return the items of a repeated field whose value is not a list, such as a tuple or None."""
    state = raw_state(message)
    value = state[name]
    if value is None or value is UNSET:
        return []
    if isinstance(value, Iterator) and not plan_of(type(message)).lean:
        # betterproto's own classes keep an iterator as it was given, and would be empty when they are sent again.
        value = state[name] = list(value)
    return list_to_send(value)


def _entries_of(value: object) -> object:
    return () if value is None or value is UNSET else entries_to_send(value)
