"""Give a small generated class a function for deep copies, once its messages have been copied often.

That function is the class's *copier*. It tests each field in turn, which is faster than the loop of `deep_copy_of`. It
returns None to leave a message to the loop, such as one with unknown fields. If it finds only at its end that a message
has other attributes, the loop fills the copy anew, and finds the copies of the fields in the memo.

As in encoder.py, `n{i}` is the name of field `i`, and `made.attr{i}` its attribute.
"""

from __future__ import annotations

from contextlib import suppress
from textwrap import indent
from typing import Any

from orbit_lite.codec.compile import _compiled
from orbit_lite.codec.plan import Label, MessagePlan, deep_copy_of, deep_copy_of_value, fill_deep_copy
from orbit_lite.codec.rows import ENABLED
from orbit_lite.codec.scalars import SCALARS

#: Compiling costs about as much as the loop loses in so many copies.
_PLAIN_COPIES = 1000

#: With more fields, the loop is faster for a message that has only one of them.
_MOST_FIELDS = 16

_START = """\
d = m.__dict__
if type(m) is not cls or cls.__deepcopy__ is not deep_copy_of or '_unknown_fields' in d: return None
made = memo[id(m)] = new(cls)
left = len(d)"""


class _FirstCopies:
    """Stands for the copier of a class, and leaves all messages to the loop, until it has compiled that copier."""

    def __init__(self, plan: MessagePlan) -> None:
        self._plan = plan
        self._count = 0

    def __call__(self, message: object, memo: object) -> None:
        self._count += 1
        if self._count >= _PLAIN_COPIES:
            cls: Any = self._plan.cls
            with suppress(RecursionError):  # the copy itself may still fit on the stack
                cls._orbit_copier = _compiled("copy", *_copier_source(self._plan))


def first_copier(plan: MessagePlan) -> _FirstCopies | None:
    """Return what stands for a class's copier at first, or None if the class gets no copier."""
    cls: Any = plan.cls
    is_plain = "_full_name" in vars(cls) and not cls._orbit_bytes  # buffers need the loop
    return _FirstCopies(plan) if ENABLED and is_plain and len(plan.fields) <= _MOST_FIELDS else None


def _copier_source(plan: MessagePlan) -> tuple[str, dict[str, object]]:
    """Return the source of `copy(m, memo)`, and the values of its free names."""
    names: dict[str, object] = {
        "cls": plan.cls,
        "copy_of": deep_copy_of_value,
        "deep_copy_of": deep_copy_of,
        "fill": fill_deep_copy,
        "new": object.__new__,
    }
    lines = [_START]
    if not plan.hookless:
        lines.append("e = made.__dict__")
    if plan.oneofs:
        lines.append("if '_group_current' in d: e['_group_current'] = d['_group_current']; left -= 1")
    for i, field in enumerate(plan.fields):
        names[f"n{i}"] = field.name
        value = "copy_of(v, memo)"
        if field.kind in SCALARS and field.label not in (Label.REPEATED, Label.MAP):
            names[f"c{i}"] = field.cls or type(SCALARS[field.kind].default)
            value = f"v if type(v) is c{i} else {value}"
        place = f"made.attr{i}" if plan.hookless else f"e[n{i}]"
        lines.append(f"if n{i} in d:\n  v = d[n{i}]\n  {place} = {value}\n  left -= 1")
    lines.append("return fill(made, m, memo) if left else made")
    return "def copy(m, memo):\n" + indent("\n".join(lines), "  "), names
