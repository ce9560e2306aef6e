"""Write the source of the `__init__` of a class that derives from codec.Message.

It takes the same arguments as a dataclass's `__init__`, and writes the instance's `__dict__` directly. A field that is
not passed gets no entry there. As in encoder.py, no name from a schema enters the source.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from orbit_lite.codec.given import list_to_keep
from orbit_lite.codec.plan import UNSET, FieldPlan, Label, MessagePlan

Names = dict[str, object]


def constructor_source(plan: MessagePlan, names: Sequence[str], *, hook: bool) -> tuple[str, Names]:
    """Return the source of a message's constructor `construct(self, a0, …)`, and the values of its free names.

    Args:
        names: the names of the fields, in the order of the arguments.
        hook: whether the constructor calls `__post_init__` at its end.
    """
    groups = {oneof: group for group, oneof in enumerate(plan.oneofs)}
    parameters, free = _parameters(plan, names)
    free |= {"unset": UNSET, "list_to_keep": list_to_keep, "second_member": _second_member}
    free |= {f"k{group}": oneof for group, oneof in enumerate(plan.oneofs)}
    lines = ["pass" if plan.hookless else "d = self.__dict__"]
    lines += [f"g{group} = None" for group in range(len(plan.oneofs))]
    for index, name in enumerate(names):
        free[f"n{index}"] = name
        lines.append(_store_argument(index, plan.by_name[name], plan, groups))
    if plan.oneofs:
        chosen = ", ".join(f"k{group}: g{group}" for group in range(len(plan.oneofs)))
        lines.append(f"d['_group_current'] = {{{chosen}}}")
    if plan.nullable:
        lines.append("if _unknown_fields: self._unknown_fields = bytes(_unknown_fields)")
    if hook:
        lines.append("self._orbit_own_post_init()")
    return "\n".join([f"def construct({parameters}):", *lines]).replace("\n", "\n  "), free


def forwarder_source(plan: MessagePlan, names: Sequence[str], forward: Callable[..., None]) -> tuple[str, Names]:
    """Return a source like that of `constructor_source`, whose function only passes its arguments to `forward`.

    It depends only on the number of fields, so many classes share it.
    """
    parameters, free = _parameters(plan, names)
    passed = ["self", *(f"a{index}" for index in range(len(names)))]
    if plan.nullable:
        passed.append("_unknown_fields=_unknown_fields")
    return f"def construct({parameters}): forward({', '.join(passed)})", free | {"forward": forward}


def _parameters(plan: MessagePlan, names: Sequence[str]) -> tuple[str, Names]:
    """Return the source of a constructor's parameters, and the globals that have their defaults."""
    defaults: Names = {f"z{index}": plan.unset[name] for index, name in enumerate(names)}
    parameters = ["self", "/", *(f"a{index}=z{index}" for index in range(len(names)))]
    if plan.nullable:  # for `dataclasses.replace`, see late_dataclasses.py
        parameters += ["*", "_unknown_fields=b''"]
    return ", ".join(parameters), defaults


def _store_argument(i: int, field: FieldPlan, plan: MessagePlan, groups: dict[str, int]) -> str:
    """Return code that stores the argument `a{i}` in its field, unless the caller left it out.

    Args:
        groups: the index of each oneof.
    """
    is_optional = plan.unset[field.name] is None
    absences = ["None", "unset"] if is_optional else ["unset"]
    # Other fields store a None, because programs read it back. The encoder skips it.
    if not is_optional and (plan.nullable or (field.oneof is not None and hasattr(plan.cls, "_full_name"))):
        absences.append("None")
    value = f"a{i} if type(a{i}) is list else list_to_keep(a{i})" if field.label is Label.REPEATED else f"a{i}"
    lines = [f"self.attr{i} = {value}" if plan.hookless else f"d[n{i}] = {value}"]
    if field.oneof is not None:
        chosen = f"g{groups[field.oneof]}"
        if plan.nullable:  # other classes keep both members, as betterproto's do, and send the last
            lines.append(f"if {chosen} is not None: raise second_member(self, {chosen}, n{i})")
        lines.append(f"{chosen} = n{i}")
    is_given = " and ".join(f"a{i} is not {absence}" for absence in absences)
    return "\n  ".join([f"if {is_given}:", *lines])


def _second_member(message: Any, first: str, second: str) -> ValueError:
    """Return the error for a constructor call that sets two members of one oneof.

    The constructor cannot simply keep one of them. `dataclasses.replace` passes both the member that was set before and
    the new member, and the constructor cannot tell which is which.
    """
    oneof = message._orbit_fields[first].oneof
    return ValueError(
        f"{type(message).__name__} takes one member of its oneof {oneof!r}, and got {first} and {second}. "
        "Pass None for the other member."
    )
