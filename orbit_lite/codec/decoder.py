"""Write the source of the straight-line function that decodes messages of one class.

`decode(buf, pos, end, depth, m)` reads `buf[pos:end]` into a new message or merges it into `m`, as protobuf does it:
scalars are replaced, repeated fields extended, sub-messages merged. `buf` may continue after `end`: the function checks
after each field whether the value reached past it. depth: how many levels may still be nested inside.

The function tests for the fields in the order of their numbers, in which nearly all peers write them, and each test
continues with the next one. So a message in order costs one comparison per field of the class, not a chain of them per
received field. A tag that matches no test reaches the end of the loop: if the field is known, it came out of order and
the tests start again from the top; if it is unknown, it is kept.

Strings and bytes are sliced; sub-messages are read in place. A known field with the wrong wire type counts as unknown,
but repeated numbers may come packed or unpacked. A number that a closed enum does not name counts as unknown, too.

Only generated identifiers and integers enter the source. Names from a schema are bound to identifiers by `names`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from textwrap import indent
from typing import Any

from orbit_lite.codec._rows import LEAST_ROWS, may_have_rows
from orbit_lite.codec.faults import READ_ERRORS, locate
from orbit_lite.codec.plan import UNSET, FieldPlan, Label, MessagePlan, raw_state
from orbit_lite.codec.scalars import SCALARS, unzigzag
from orbit_lite.codec.wire import (
    GROUP_START,
    LEN,
    VARINT,
    Fault,
    overrun,
    read_group,
    read_length,
    read_tag,
    read_uint64,
    skip,
    tag_of,
    varint,
)

__all__ = ["decoder_source", "tuple_source"]

#: Fields that share one test of whether the tag can be among them; this bounds the cost of a tag out of order.
_GROUP = 12

_NEXT = """\
if pos >= end:
  if pos > end: raise overrun(pos, end)
  if rest: keep(d, rest)
  return m
tag = buf[pos]
pos += 1"""

_LENGTH = """\
n = buf[pos]
pos += 1
if n > 127: n, pos = read_length(buf, pos, n)
stop = pos + n"""

# Code that calls further functions must first check that the value ends within the message.
_BOUNDED = f"{_LENGTH}\nif stop > end: raise overrun(stop, end)"

# A tag may be longer than necessary, so its start must be noted before it is read.
_LONG_TAG = """\
if tag > 127:
  start = pos - 1
  tag, pos = read_tag(buf, pos, tag)"""


_KEEP = "if not rest: rest = []\nrest.append({})"
_UNKNOWN = "pos = skip(buf, pos, end, tag, depth)\n" + _KEEP.format("buf[start:pos]")

_CHECK_DEPTH = "if depth < 0: raise Fault('nested deeper than the limit', pos, between=True)"

#: Kinds narrower than a varint or signed: the largest number that needs no change, and how to convert the rest.
_FOLDED = {
    "int64": (2**63 - 1, "v - (1 << 64)"),
    "uint32": (2**32 - 1, "v & 0xFFFF_FFFF"),
    "sint32": (2**32 - 1, "v & 0xFFFF_FFFF"),
    "int32": (2**31 - 1, "(v & 0xFFFF_FFFF ^ 0x8000_0000) - 0x8000_0000"),
    "enum": (2**31 - 1, "(v & 0xFFFF_FFFF ^ 0x8000_0000) - 0x8000_0000"),
}

_START = f"""\
{_CHECK_DEPTH}
if m is None:
  m = new()
  d = state(m)
  NEW
else:
  d = state(m)
  d['_serialized_on_wire'] = True
  OLD
if pos >= end: return m
rest = ()
tag = 0"""
_CHOICES = "d['_group_current'] = g = choices.copy()", "g = d['_group_current']"


def decoder_source(plan: MessagePlan) -> tuple[str, dict[str, object]]:
    """Return the source of `decode(buf, pos, end, depth, m=None)` and the values of its free names.

    Where the value is a FieldPlan, the caller must replace it by the function that reads one value of that field, or
    one entry of that map. It takes the arguments of `decode`, with the value so far as `m`.
    """
    names = _COMMON | {
        "blank": dict(plan.blank),
        "choices": dict.fromkeys(plan.oneofs),
        "new": partial(object.__new__, plan.cls),
        "known": frozenset(tag for field in plan.fields for tag in _tags(field)),
        "labels": {tag: field.name for field in plan.fields for tag in _tags(field)},
    }
    names |= {f"k{index}": oneof for index, oneof in enumerate(plan.oneofs)}
    wide = bool(plan.fields) and plan.fields[-1].number > 15
    following = f"{_NEXT}\n{_LONG_TAG}" if wide else _NEXT
    tests = []
    for index, field in enumerate(plan.fields):
        names[f"n{index}"] = field.name
        if field.kind not in SCALARS or field.label is Label.MAP:
            names[f"f{index}"] = field
        tests.append(_field(index, field, plan, following, names))
    if len(tests) > _GROUP:
        tests = [
            f"if tag < {tag_of(plan.fields[:at][-1].number + 1, 0)}:\n" + _inside("\n".join(tests[at - _GROUP : at]))
            for at in range(_GROUP, len(tests) + _GROUP, _GROUP)
        ]
    # No test matched the tag: it is out of order or unknown.
    if wide:
        rest = "if tag in known: continue\nif tag == buf[pos - 1]: start = pos - 1"
    else:
        rest = f"if tag in known: continue\nstart = pos - 1\n{_LONG_TAG}\n  if tag in known: continue"
    if numbers := getattr(plan.cls, "_utf8_extensions", ()):
        names["texts"] = {tag_of(number, LEN) for number in numbers}
        rest += "\nif tag in texts:\n" + _inside(f"x = pos\n{_BOUNDED}\nbuf[pos:stop].decode()\npos = x")
    loop = "\n".join([*tests, rest, _UNKNOWN, following])
    first = "tag = buf[pos]\npos += 1" + (f"\n{_LONG_TAG}" if wide else "")
    # A class without oneofs never writes to `_group_current`, so its messages share one empty dict.
    fresh, merged = _CHOICES if plan.oneofs else ("", "")
    start = _START.replace("state(m)", "m.__dict__") if plan.lean else _START
    start = start.replace("NEW", fresh if plan.lean else f"d |= blank\n  {fresh}").replace("OLD", merged)
    return _function("m=None", start, f"{first}\nwhile True:\n{_inside(loop)}", "d"), names


def tuple_source(parts: Sequence[FieldPlan], defaults: Sequence[object]) -> tuple[str, dict[str, object]]:
    """Return the source of `decode(buf, pos, end, depth, a0, a1 …)` for small messages that appear as plain values.

    These are map entries, wrappers, Timestamps and Durations. The arguments are the values so far; the function returns
    all values as a tuple and drops unknown fields. A sub-message starts as None and is always created by the end.
    """
    names: dict[str, object] = _COMMON | {"labels": {_tags(part)[0]: part.name for part in parts}, "nothing": {}}
    tests, arguments, ending = [], [], ""
    for i, part in enumerate(parts):
        names[f"z{i}0"] = defaults[i]
        arguments.append(f"a{i}=z{i}0")
        if part.kind in SCALARS:
            read = _scalar(i, part.kind, part.cls, names, into=f"a{i}")
        else:
            names[f"f{i}"] = part
            read = f"{_BOUNDED}\na{i} = f{i}(buf, pos, stop, depth - 1, a{i})\npos = stop"
            ending += f"if a{i} is None: a{i} = f{i}(buf, end, end, depth, None)\n"
        tests.append(f"if tag == {_tags(part)[0]}:\n{_inside(read)}\n")
    tests.append("se: pos = skip(buf, pos, end, tag, depth)")  # joined to `else`
    body = "tag = buf[pos]\npos += 1\nif tag > 127: tag, pos = read_tag(buf, pos, tag)\n" + "el".join(tests)
    result = ", ".join(f"a{i}" for i in range(len(parts)))
    loop = f"while pos < end:\n{_inside(body)}\nif pos > end: raise overrun(pos, end)\n{ending}return {result},"
    return _function(", ".join(arguments), f"{_CHECK_DEPTH}\ntag = 0", loop, "nothing"), names


def _function(arguments: str, start: str, body: str, state: str) -> str:
    return (
        f"def decode(buf, pos, end, depth, {arguments}):\n{_inside(start)}\n  try:\n{_inside(_inside(body))}\n"
        f"  except errors as error:\n    raise locate(error, labels, {state}, tag, pos) from None\n"
    )


def _inside(text: str) -> str:
    return indent(text, "  ")


def _tags(field: FieldPlan) -> list[int]:
    """Return the tags under which the field is read, starting with the one that it is written with."""
    if field.delimited:
        return [tag_of(field.number, GROUP_START)]
    scalar = SCALARS.get(field.kind)
    if scalar is None or field.label is Label.MAP or scalar.wire_type == LEN:
        return [tag_of(field.number, LEN)]
    single = tag_of(field.number, scalar.wire_type)
    if field.label is not Label.REPEATED:
        return [single]
    packed = tag_of(field.number, LEN)
    return [packed, single] if field.packed else [single, packed]


def _field(i: int, field: FieldPlan, plan: MessagePlan, following: str, names: dict[str, object]) -> str:
    """Return code that tests for the field's tags and reads its value."""
    first, *others = _tags(field)
    if field.label is Label.MAP:
        store = _if_named(i, field, "items[k] = v", names)
        read = _nested(field, f"k, v = f{i}(buf, pos, stop, depth - 1, None)\n{store}")
        return _several(i, first, read, following, plan)
    if field.label is Label.REPEATED:
        reads = [(tag, _append(i, field, tag, names)) for tag in (first, *others)]
        return "\n".join(_several(i, tag, read, following, plan) for tag, read in reads)
    choose = ""
    if field.oneof is not None:
        gone = "d.pop(x, None)" if plan.lean else "d[x] = unset"
        group = f"k{plan.oneofs.index(field.oneof)}"
        choose = f"\nx = g[{group}]\nif x != n{i}:\n  if x is not None: {gone}\n  g[{group}] = n{i}"
    if field.closed:
        store = _if_named(i, field, f"d[n{i}] = v{choose}", names)
        read = f"{_scalar(i, field.kind, field.cls, names, into='v')}\n{store}"
    elif field.kind in SCALARS:
        read = _scalar(i, field.kind, field.cls, names, into=f"d[n{i}]") + choose
    else:
        so_far = f"v = d[n{i}] if n{i} in d else None" if plan.lean else f"v = d[n{i}]\nif v is unset: v = None"
        read = _nested(field, f"{so_far}\nd[n{i}] = f{i}(buf, pos, stop, depth - 1, v)") + choose
    return f"if tag == {first}:\n{_inside(read)}\n{_inside(following)}"


def _nested(field: FieldPlan, read: str) -> str:
    """Return code that runs `read` with the field's body in `buf[pos:stop]`, and then moves behind the field."""
    if field.delimited:
        return f"stop, after = read_group(buf, pos, end, tag, depth)\n{read}\npos = after"
    return f"{_BOUNDED}\n{read}\npos = stop"


def _if_named(i: int, field: FieldPlan, store: str, names: dict[str, object]) -> str:
    """Return code that runs `store`, unless `v` is of a closed enum and has no name: that becomes an unknown field."""
    if not field.closed:
        return store
    is_map = field.label is Label.MAP
    names[f"t{i}"] = varint(tag_of(field.number, LEN if is_map else VARINT))
    unknown = f"t{i} + varint(n) + buf[pos:stop]" if is_map else f"t{i} + varint(v & 0xFFFF_FFFF_FFFF_FFFF)"
    return f"if v.name is None:\n{_inside(_KEEP.format(unknown))}\nelse:\n{_inside(store)}"


def _several(i: int, tag: int, read: str, following: str, plan: MessagePlan) -> str:
    """Return code that tests for the tag of a repeated field or map, and loops as long as the tag repeats."""
    empty = "{}" if plan.fields[i].label is Label.MAP else "[]"
    loop = f"{read}\n{following}\nif tag != {tag}: break"
    so_far = f"d[n{i}] if n{i} in d else unset" if plan.lean else f"d[n{i}]"
    start = f"items = {so_far}\nif items is unset: items = d[n{i}] = {empty}\nwhile True:"
    return f"if tag == {tag}:\n{_inside(start)}\n{_inside(_inside(loop))}"


def _append(i: int, field: FieldPlan, tag: int, names: dict[str, object]) -> str:
    """Return code that appends one value, or a packed run of them, to the list `items`."""
    scalar = SCALARS.get(field.kind)
    if scalar is None:
        read = _nested(field, f"items.append(f{i}(buf, pos, stop, depth - 1, None))")
        if may_have_rows(field):
            names[f"rows{i}"] = field
            is_long = f"rows{i} and n < 128 and len(items) >= {LEAST_ROWS}"
            read += f"\nif {is_long}: pos = rows{i}(buf, pos, end, depth - 1, items) or pos"
        return read
    store = _if_named(i, field, "items.append(v)", names)
    if scalar.wire_type == LEN or tag & 7 != LEN:
        return f"{_scalar(i, field.kind, field.cls, names, into='v')}\n{store}"
    names[f"p{i}"] = scalar.unpack
    values = f"p{i}(buf, pos, stop)"
    if scalar.zigzag:
        values = f"map(unzigzag, {values})"
    elif field.kind == "bool":
        values = f"map(bool, {values})"
    elif field.kind == "enum":
        names[f"q{i}"] = field.cls.try_value  # type: ignore[union-attr]  # an enum field has a class
        values = f"map(q{i}, {values})"
    return _nested(field, f"for v in {values}:\n{_inside(store)}" if field.closed else f"items.extend({values})")


def _scalar(i: int, kind: str, cls: type[Any] | None, names: dict[str, object], *, into: str) -> str:
    """Return code that reads one scalar and assigns it to `into`."""
    scalar = SCALARS[kind]
    if kind == "string":
        return f"{_LENGTH}\n{into} = buf[pos:stop].decode()\npos = stop"
    if kind == "lax_string":
        return f"{_LENGTH}\n{into} = buf[pos:stop].decode('utf-8', 'surrogateescape')\npos = stop"
    if kind == "bytes":
        return f"{_LENGTH}\n{into} = buf[pos:stop]\npos = stop"
    if scalar.layout is not None:
        names[f"r{i}"] = scalar.layout.unpack_from
        return f"({into},) = r{i}(buf, pos)\npos += {scalar.layout.size}"
    read = "v = buf[pos]\npos += 1\nif v < 128: pass\nelif buf[pos] < 128: v += buf[pos] * 128 - 128; pos += 1"
    read += "\nelse:\n  v, pos = read_uint64(buf, pos, v)"
    if kind in _FOLDED:
        largest, folded = _FOLDED[kind]
        read += f"\n  if v > {largest}: v = {folded}"
    if scalar.zigzag:
        return f"{read}\n{into} = v >> 1 ^ -(v & 1)"
    if kind == "bool":
        return f"{read}\n{into} = v != 0"
    if kind == "enum":
        names |= {f"y{i}": cls._value_map_.get, f"z{i}": cls.try_value}  # type: ignore[union-attr]  # see above
        return f"{read}\nx = y{i}(v)\n{into} = z{i}(v) if x is None else x"
    return f"{read}\n{into} = v" if into != "v" else read


def _keep(state: dict[str, Any], parts: list[bytes]) -> None:
    """Add to a message's unknown fields.

    They become a bytearray on the second call, when further occurrences of the field are merged. With bytes, a peer
    could make us copy megabytes for each of very many occurrences.
    """
    before = state.get("_unknown_fields", b"")
    if before and type(before) is not bytearray:
        before = bytearray(before)
    before += b"".join(parts)
    state["_unknown_fields"] = before


_COMMON: dict[str, object] = {
    "Fault": Fault,
    "errors": READ_ERRORS,
    "keep": _keep,
    "locate": locate,
    "overrun": overrun,
    "read_group": read_group,
    "read_length": read_length,
    "read_tag": read_tag,
    "read_uint64": read_uint64,
    "skip": skip,
    "state": raw_state,
    "unset": UNSET,
    "unzigzag": unzigzag,
    "varint": varint,
}
