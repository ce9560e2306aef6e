"""Finds the saved values of fields that the schema has renamed or removed.

Saved JSON has names, and no field numbers. So only the schema can say what became of a name: a renamed field keeps its
`json_name`, and the name of a removed field is `reserved`.

If a finished step has got a message whose field was renamed since, its run may warn that the step's objects hold other
data, although only a name has changed.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from betterproto.casing import safe_snake_case

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.base import Gap, Run
from orbit_lite.actors.values.changes.stamps import on_doubt
from orbit_lite.actors.values.messages.schema import fields_by_name, is_saved_default, is_well_known, load_exactly
from orbit_lite.codec._json.messages import JsonError
from orbit_lite.codec.plan import FieldPlan, Label, is_sent, json_name, plan_of, raw_state
from orbit_lite.errors import quote


@lru_cache(4096)
def _spellings(name: str) -> frozenset[str]:
    """Return names that a field's name in the schema, its name in Python and its name in JSON have in common."""
    return frozenset({json_name(name), json_name(safe_snake_case(name))})


@lru_cache(4096)
def renamed_field(cls: Any, name: str) -> FieldPlan | None:
    """Return the field that had this name in Python and has kept its `json_name` since, or None."""
    if name in fields_by_name(cls):
        return None
    return next((field for field in plan_of(cls).fields if _spellings(field.json_name) & _spellings(name)), None)


def with_todays_names(cls: Any, value: dict[str, Any]) -> dict[str, Any]:
    """Return a message's JSON with today's Python names for the fields that were renamed after release 0.9.0 saved it.

    Releases up to 0.10.0 overlooked such a value, and kept it behind the fields that they knew. So if a value for the
    same field precedes it, code has set that value later.
    """
    members: dict[str, Any] = {}
    for name, item in value.items():
        field = renamed_field(cls, name)
        if field is None:
            members[name] = item
        elif not _has_value(cls, members, field):
            members[field.name] = item
        elif not is_saved_default(field, item):
            on_doubt.get()(f"loses `{name}` of release 0.9.0, since {cls.__name__}.{field.name} was set later")
    return members


def _has_value(cls: Any, members: dict[str, Any], field: FieldPlan) -> bool:
    return any(
        name != field.name or not is_saved_default(field, item)
        for name, item in members.items()
        if fields_by_name(cls).get(name) is field
    )


def note_unknown(cls: Any, unknown: dict[str, Any], saved: Collection[str], run: Run, *, is_whole: bool) -> None:
    """Note in `run` that a saved message has fields that its class lacks, and whether they may have been renamed.

    Args:
        unknown: The saved fields that the class lacks.
        saved: The names of all saved fields.
        is_whole: Whether defaults were saved, too, as in a dataclass. Then each field that was not saved is new.
    """
    fields = fields_by_name(cls)
    given = {fields[name].name for name in saved if name in fields}
    unset = [field for field in plan_of(cls).fields if field.name not in given]
    reserved = {spelling for name in getattr(cls, "_reserved_names", ()) for spelling in _spellings(name)}
    unexplained = [name for name in unknown if unset and reserved.isdisjoint(_spellings(name))]
    gap = Gap(cls.__name__, (*unknown,), ())
    for name in unexplained:
        doubt = _doubt(cls, name)
        if doubt not in run.doubts:
            run.doubts += (doubt,)
        if is_whole or run.is_for_work:
            heirs = [field.name for field in unset if is_whole or _could_hold(cls, field, unknown[name])]
            if heirs:
                gap = gap._replace(missing=(*heirs,), problem=doubt)
    run.gaps.append(gap)


@lru_cache(1024)
def _doubt(cls: Any, name: str) -> str:
    name = quote(name, 60)
    in_schema = (
        f'if it was renamed, give the new field [json_name = "{json_name(name)}"]; '
        f'if it was removed, add `reserved "{safe_snake_case(name).strip("_")}";`'
    )
    if plan_of(cls).lean:
        cure = f"{in_schema}. Then generate the code again"
    else:  # betterproto's generator ignores both lines
        cure = (
            "put it back into the schema under that name, and generate the code again. "
            f"Or change from betterproto's generator to `orbit-lite generate`, and then: {in_schema}"
        )
    return f"has the field `{name}`, which {cls.__name__} lacks: {cure}. If the field is new, update this program"


def _could_hold(cls: Any, field: FieldPlan, value: Any) -> bool:
    """Return whether JSON could be a value of this field, other than the value that the field has while it is unset."""
    if field.kind == "enum" or (field.kind == "message" and not is_well_known(field.cls)):
        # The same change may have renamed the enum's values, or the message's fields.
        return any(_has_kind_of(field, item) for item in _items(field, value))
    try:
        message = load_exactly(cls, {field.json_name: value})
    except JsonError:  # a well-known type also has a literal form, and the form of a dataclass
        return field.kind == "message" and any(isinstance(item, dict) for item in _items(field, value))
    return is_sent(field, raw_state(message).get(field.name))


def _items(field: FieldPlan, value: Any) -> Collection[Any]:
    if field.label is Label.REPEATED:
        return value if isinstance(value, list) else ()
    if field.label is Label.MAP:
        return value.values() if isinstance(value, dict) else ()
    return (value,)


def _has_kind_of(field: FieldPlan, item: Any) -> bool:
    if field.kind == "message":
        return isinstance(item, dict)
    return type(item) is int or (isinstance(item, str) and item.isidentifier())
