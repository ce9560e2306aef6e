"""Reads saved values whose type has joined or left a union.

A member of a union is written with a tag, as `{"Order": …}`. If the type has joined a union since, the saved value
lacks that tag. If the type has left a union, the saved value still has it.

Without a stamp, a value is refused if the union's new member has the same fields. A Decimal, date or enum in a union
with `str` becomes text, which is logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from orbit_lite.actors.values.base import ARGUMENT, STATE, Load, Run, Trial
from orbit_lite.actors.values.changes.stamps import BLANK, word_for
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.errors import quote


def narrowing(tag: str, load: Load) -> Load:
    """Wrap a type's `load`, so that it also reads values that were saved while the type was a member of a union.

    A union saves its values as `{tag: value}`, where the tag names the member's type. The wrapper refuses a value whose
    tag names another type.
    """

    def load_narrowed(value: Any, run: Run) -> Any:
        if not isinstance(value, dict) or len(value) != 1 or value is run.state:
            return load(value, run)
        [(name, inner)], trial = value.items(), Trial.of(load, value, run)
        if name == tag and (trial.strays or (trial.distance and inner == {} and run.use is not ARGUMENT)):
            return load(inner, run)
        is_tag = name.lstrip("_")[:1].isupper() and (isinstance(inner, dict) or run.use is STATE)
        if is_tag and any(gap.cls == tag and gap.unknown == (name,) for gap in trial.run.gaps[-1:]):
            raise Misfit(f"must be {tag}, not {quote(name, 40)}")
        return trial.accept(run)

    return load_narrowed


def widening(field: str, tagged: Mapping[str, Load], load: Load) -> Load:
    """Wrap a union's `load`, so that it also reads a value that was saved before its type joined the union.

    A union saves a value with a tag that names its type, as in `{"Order": …}`. The older value has no tag, so its type
    is looked up in its stamp (the record of which classes wrote it). If the stamp does not say, the value is read as
    the only member of the union that fits it.
    """

    def load_widened(value: Any, run: Run) -> Any:
        if value is None or (isinstance(value, dict) and len(value) == 1 and value.keys() <= tagged.keys()):
            return load(value, run)
        words = (run.stamp or BLANK).split("-")
        if named := [Trial.of(tagged[tag], value, run) for tag in tagged if word_for(field, tag) in words]:
            best = min(named, key=lambda trial: trial.distance)  # `list[Bid]` names both of `Bid | list[Bid]`
            if best.error is None or run.as_saved is None:  # else an upgrade has replaced the value
                return best.accept(run)
        fitting = [tag for tag, load_member in tagged.items() if not Trial.of(load_member, value, run).strays]
        if not fitting:
            return load(value, run)
        if (plain := Trial.of(load, value, run)).error is None:
            if run.is_saved and BLANK in words:
                run.doubts += (f"stays plain JSON{field and f' in {field}'}, even if it was saved as {fitting[0]}",)
            return plain.accept(run)
        if len(fitting) > 1:
            raise Misfit(f'may be {" or ".join(fitting)}, and does not say which, as {{"{fitting[0]}": …}} would')
        return Trial.of(tagged[fitting[0]], value, run).accept(run)

    return load_widened
