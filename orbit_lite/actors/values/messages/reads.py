"""Finds the traces that merely reading a message leaves in it."""

from __future__ import annotations

from typing import Any

from orbit_lite.codec.plan import Label, is_sent, plan_of, raw_state


def stored_by_reads(message: Any) -> set[str]:
    """Return the fields that hold an empty value, such as a read of an unset field stores.

    Our classes store only lists, maps and sub-messages in that way. Those of betterproto store each default.
    """
    plan = plan_of(type(message))
    state = raw_state(message)
    names = set()
    for field in () if plan.nullable else plan.fields:
        is_stored = not plan.lean or field.kind == "message" or field.label in (Label.REPEATED, Label.MAP)
        if is_stored and field.name in state and not is_sent(field, state[field.name]):
            names.add(field.name)
    return names
