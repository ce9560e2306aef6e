"""Speed up long lists of small messages: one compiled loop handles all items, with no call or `__dict__` for each item.

The items are called *rows*. Their class must be *flat*: it has only single scalar fields (see `MessagePlan`).

The reader takes rows below 128 bytes. It leaves larger rows, and all errors, to the ordinary decoder. The writer adds
up each row's size, and fills in its length afterwards. In the source code here, `m.attr0` stands for the attribute
whose name is the value of `n0`.

Long lists of short strings have a shortcut, too: `join_short_texts`.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Sequence
from itertools import repeat, starmap
from textwrap import indent

from orbit_lite._base.fast import FAST
from orbit_lite.codec.enums import members_of
from orbit_lite.codec.plan import FieldPlan, Label, MessagePlan
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.wire import INNER, LEN, ONE_BYTE, SECOND, THIRD, Fault, head_table, tag_of, varint

ENABLED = FAST and sys.implementation.name == "cpython"  # PyPy's JIT compiler inlines the ordinary functions
#: The shortest list that takes this path. For shorter lists, compiling the loop costs more than it saves.
LEAST_ROWS = 4
#: The shortest list of strings for `join_short_texts`, and the length below which they must be on average.
LEAST_TEXTS = 16
_SHORT_TEXT = 64
_PLAIN_VARINTS = ("int32", "int64", "uint32", "uint64", "enum")

# `b` is a copy of the row plus one byte, so that no field needs a test for the end. `q` is the position in `b`. It is
# small, and CPython does not allocate small integers.
_READ = """\
def read(buf, pos, end, depth, items):
  try:
    for m in fresh:
      e = buf[pos + 1] + 2
      stop = pos + e
      if buf[pos] != {tag} or e > 129 or stop > end: break
      b = buf[pos:stop + 1]
      q = 2
{fields}
      if q != e:
        if q > e: break
        decode(buf, pos + q, stop, depth, m)
      items.append(m)
      pos = stop
  except errors: pass
  return pos"""

# A field that holds UNSET raises one of `errors`. The ordinary encoder then writes the list, and skips that field.
_WRITE = """\
def write(rows, out):
  o = []
  before = len(out)
  for m in rows:
    if type(m) is not c: return False
  try:
    for m in rows:
{row}
  except errors:
    del out[before:]
    return False
  out += o
  return True"""

_VARINT = """\
if (v := b[q + 1]) < 128: q += 2
elif (x := b[q + 2]) < 128: v += second[x]; q += 3
elif (y := b[q + 3]) < 128: v += second[x] + third[y]; q += 4
else: v, q = r{i}(b, q + 2, v)
m.attr{i} = {value}"""


def may_have_rows(field: FieldPlan) -> bool:
    """Return whether a field may use the fast path for long lists of messages.

    It must be a repeated message field whose tag fits into one byte. The fast path also requires that the listed
    messages have only non-repeated scalar fields. That is checked later, when the first long list occurs.
    """
    is_list = field.label is Label.REPEATED and field.kind == "message" and not field.delimited
    return ENABLED and is_list and field.number < 16


def join_short_texts(texts: list[str], heads: Sequence[str]) -> bytes | None:
    """Encode a repeated field of short ASCII strings in one step, or return None if it has another value.

    Args:
        heads: the field's tag followed by each length below 128, as text.
    """
    parts = []
    try:
        if len(texts[0]) >= _SHORT_TEXT:  # joining long ones only for the test would take long
            return None
        joined = "".join(texts)
        if not joined.isascii() or len(joined) >= _SHORT_TEXT * len(texts):
            return None
        for text in texts:
            if type(text) is not str:  # a subclass may have a `len` or an `encode` of its own
                return None
            parts.append(heads[len(text)])
            parts.append(text)
    except (TypeError, IndexError):
        return None
    return "".join(parts).encode()


def _tag(field: FieldPlan) -> int:
    return tag_of(field.number, SCALARS[field.kind].wire_type)


def rows_reader_source(plan: MessagePlan, number: int, decode: object) -> tuple[str, dict[str, object]]:
    """Return the source of a function `read` that quickly decodes a list of small messages, and the globals it needs.

    `read` starts at the tag at `pos`. It appends consecutive messages to `items`, and returns the position after them.

    Args:
        plan: the description of the messages' class.
        number: the number of the repeated field.
        decode: the class's ordinary decoder. If a message has an unexpected tag, this decodes the rest of that message.
    """
    tag, tests = tag_of(number, LEN), []
    names = {"fresh": starmap(object.__new__, repeat((plan.cls,))), "decode": decode}
    names["errors"] = (Fault, IndexError, UnicodeDecodeError, struct.error)
    names |= {"second": SECOND, "third": THIRD}
    for i, field in enumerate(one for one in plan.fields if one.number < 16):
        scalar = SCALARS[field.kind]
        names |= {f"n{i}": field.name, f"r{i}": scalar.layout.unpack_from if scalar.layout else scalar.reader}
        if scalar.layout:
            read = f"(m.attr{i},) = r{i}(b, q + 1); q += {scalar.layout.size + 1}"
        elif scalar.wire_type == LEN:
            read = f"s = q + 2; q = s + b[q + 1]; m.attr{i} = b[s:q]" + ".decode()" * (field.kind != "bytes")
        else:
            names[f"z{i}"] = None if field.cls is None else members_of(field.cls)
            value = (
                "v >> 1 ^ -(v & 1)" if scalar.zigzag else {"bool": "v != 0", "enum": f"z{i}[v]"}.get(field.kind, "v")
            )
            read = _VARINT.format(i=i, value=value)
        tests.append(f"if b[q] == {_tag(field)}{' and q < e' * (_tag(field) == tag)}:\n{indent(read, '  ')}")
    return _READ.format(tag=tag, fields=indent("\n".join(tests), " " * 6)), names


def rows_writer_source(plan: MessagePlan, number: int) -> tuple[str, dict[str, object]]:
    """Return the source of a function that quickly encodes a list of small messages, and the globals that it needs.

    The function is `write(rows, out)`. It appends the encoding of the messages `rows` to `out`, and returns True. It
    returns False if it cannot handle them, and the caller must then use the ordinary encoder.
    """
    tag = tag_of(number, LEN)
    names: dict[str, object] = {"c": plan.cls, "h": head_table(tag), "t": varint(tag), "varint": varint}
    names |= {"inner": INNER, "last": ONE_BYTE}
    names["errors"] = (TypeError, AttributeError, struct.error)
    # `join` takes 80 bytes for each part, so few parts at a time stay in the processor's cache.
    lines = ["if (at := len(o)) > 200: out.append(b''.join(o)); o = []; at = 0", "o.append(None)", "s = 0"]
    for i, field in enumerate(plan.fields):
        scalar, size = SCALARS[field.kind], len(varint(_tag(field)))
        names |= {f"t{i}": varint(_tag(field)), f"h{i}": head_table(_tag(field)), f"w{i}": scalar.write}
        names[f"n{i}"], cases = field.name, []
        lines.append(f"v = m.attr{i}")
        if field.kind == "bytes":  # another buffer may be false although it has content
            lines.append("if type(v) is not bytes and v is not None: raise TypeError")
        elif field.kind in _PLAIN_VARINTS:
            names[f"g{i}"] = head_table(_tag(field), INNER)
            start, bits = f"o.append(g{i}[v & 127]); o.append", 63 if "64" in field.kind else 31
            cases = [
                f"v > 16383 and v < 1 << 21: {start}(inner[v >> 7 & 127]); o.append(last[v >> 14]); s += {size + 3}",
                f"v > 127 and v < 16384: {start}(last[v >> 7]); s += {size + 2}",
                f"v > 0 and v < 128: o.append(h{i}[v]); s += {size + 1}",
                f"0 < v < 1 << {bits}: {start}(b := varint(v >> 7)); s += {size + 1} + len(b)",
            ]
        elif field.kind == "string":
            cases = [f"(n := len(b := v.encode())) < 128: o.append(h{i}[n]); o.append(b); s += {size + 1} + n"]
        elif field.kind == "bool":
            cases = [f"v is True: o.append(h{i}[1]); s += {size + 1}"]
        put = f"o.append(t{i}); o.append(b := w{i}(v)); s += {size} + len(b)"
        if scalar.layout:
            put = f"o.append(t{i}); o.append(w{i}(v)); s += {size + scalar.layout.size}"
        names[f"z{i}"] = getattr(plan.cls, field.name)
        names[f"zero{i}"] = scalar.write(scalar.default)
        if field.label is Label.EXPLICIT:
            lines.append("if v is not None:")
        elif field.kind == "float":  # a tiny double is rounded to the default
            lines.append(f"if w{i}(v) != zero{i}:")
        elif scalar.layout:  # -0.0 is false, and is sent
            lines.append(f"if v or w{i}(v) != zero{i}:")
        else:
            lines.append("if v:")
        lines += [f"  {'el' * bool(at)}if {case}" for at, case in enumerate([*cases, f"True: {put}"])]
        if field.label is Label.IMPLICIT and not scalar.layout:
            lines.append(f"elif v is not z{i}: w{i}(v)")  # raises for a false value of a wrong type
    lines += ["if u := m._unknown_fields: o.append(u); s += len(u)", "o[at] = h[s] if s < 128 else t + varint(s)"]
    return _WRITE.format(row=indent("\n".join(lines), " " * 6)), names
