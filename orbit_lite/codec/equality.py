"""Give a generated class an `__eq__` of its own, once its messages have been compared often.

`Message.__eq__` and `NullableMessage.__eq__` loop over the entries of two `__dict__`s. The compiled function tests each
field of the class in turn, which often takes half of that time. It decides only about usual values. For all others,
it calls the same function as the loop does.

As in encoder.py, `n{i}` is the name of field `i`, and `m.attr{i}` its attribute. `v` and `w` are the two values.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from textwrap import indent
from typing import Any

from orbit_lite._base.fast import FAST
from orbit_lite.codec.compile import _compiled
from orbit_lite.codec.plan import FieldPlan, Label, MessagePlan, plan_of, raw_state, without_buffers
from orbit_lite.codec.scalars import SCALARS

#: Compiling costs about as much as so many comparisons by the loop.
_PLAIN_COMPARISONS = 500

#: With so few fields, the compiled function is hardly ever the slower one.
_FEW_FIELDS = 6
#: A class with more fields than this keeps the loop.
_MOST_FIELDS = 32

_START = "if type(m) is not cls or type(o) is not cls: return super(cls, m).__eq__(o)"

_DEFAULT_STYLE = """\
if v is w or (type(v) is type(w) and v == w): pass
elif not m._orbit_means_the_same(o, n{i}): return False"""

_NULLABLE = """\
if type(v) is c{i} and type(w) is c{i}:
  if not v == w: return False
elif not m._orbit_are_equal(n{i}, v, w): return False"""

# NaN is unequal to itself, and -0.0 is equal to 0.0.
_NULLABLE_FLOAT = """\
if type(v) is float and type(w) is float and v == w and (v or v is w): pass
elif not m._orbit_are_equal(n{i}, v, w): return False"""


def countdown() -> Iterator[int]:
    """Return the numbers that a class's `__eq__` draws, one in each call. At 1, it calls `compile_equality`."""
    return iter(range(_PLAIN_COMPARISONS if FAST else 0, 0, -1))


def compile_equality(message: Any) -> None:
    """Give the class of this message its own `__eq__`, if that is faster for such messages."""
    cls = type(message)
    cls._orbit_is_counting = False
    if "_full_name" not in vars(cls) or "__eq__" in vars(cls):
        return
    if cls.__subclasses__():  # their messages would take one more call at each level of nesting
        return
    plan = plan_of(cls)
    if _is_worth_compiling(plan, message):
        with suppress(RecursionError):  # the comparison itself may still fit on the stack
            cls.__eq__ = _compiled("__eq__", *_equality_source(plan))


def _is_worth_compiling(plan: MessagePlan, message: object) -> bool:
    """Weigh the compiled function, which pays for each field of the class, against the loop, which pays for set ones.

    The loop of the default style compares all scalars in one step, so it wins unless the fields are few.
    """
    count = len(plan.fields)
    return count <= _FEW_FIELDS or (plan.nullable and count <= min(_MOST_FIELDS, 2 * len(raw_state(message))))


def exact_class(field: FieldPlan) -> type | None:
    """Return the usual class of a field's value if `==` alone can compare such values. NaN and -0.0 need more."""
    scalar = SCALARS.get(field.wrapped or field.kind)
    item = field.cls or (type(scalar.default) if scalar else datetime if field.kind == "timestamp" else timedelta)
    return None if item is float else dict if field.key else list if field.label is Label.REPEATED else item


def _equality_source(plan: MessagePlan) -> tuple[str, dict[str, object]]:
    """Return the source of `__eq__(m, o)`, and the values of its free names."""
    cls: Any = plan.cls
    names: dict[str, object] = {"cls": cls, "without_buffers": without_buffers}
    lines = [_START]
    if cls._orbit_bytes:
        lines.append("m = without_buffers(m); o = without_buffers(o)")
    if plan.oneofs and not plan.nullable:
        lines.append("if m._group_current != o._group_current: return False")
    if not all(_reads_as_stored(field, plan) for field in plan.fields):
        lines.append("d = m.__dict__; e = o.__dict__")
    for i, field in enumerate(plan.fields):
        names[f"n{i}"] = field.name
        names[f"c{i}"] = exact_class(field)
        if _reads_as_stored(field, plan):
            lines.append(f"v = m.attr{i}; w = o.attr{i}")
        else:
            lines.append(f"v = d.get(n{i}); w = e.get(n{i})")
        lines.append(_comparison(field, plan).format(i=i))
    lines.append("return m._orbit_has_nanoseconds_of(o)" if cls._orbit_times else "return True")
    return "def __eq__(m, o):\n" + indent("\n".join(lines), "  "), names


def _comparison(field: FieldPlan, plan: MessagePlan) -> str:
    """Return the template of the code that returns False if the values of a field differ."""
    if not plan.nullable:
        return _DEFAULT_STYLE
    is_single = field.label not in (Label.REPEATED, Label.MAP)
    code = _NULLABLE_FLOAT if is_single and exact_class(field) is None else _NULLABLE
    return code if field.label is Label.IMPLICIT else f"if v is None and w is None: pass\nel{code}"


def _reads_as_stored(field: FieldPlan, plan: MessagePlan) -> bool:
    """Return whether the attribute of an unset field is a value that means "unset". Others raise, or store a value."""
    if field.label is Label.ONEOF:
        return plan.nullable
    if field.label is Label.EXPLICIT:
        return field.default is None
    return field.label is Label.IMPLICIT and field.kind in SCALARS and field.default is None
