"""Adapts a message's saved JSON to today's schema, at any depth, so that protobuf's reader takes it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.actors.values.base import STATE, Load, Run
from orbit_lite.actors.values.messages.oneofs import with_single_members
from orbit_lite.actors.values.messages.protobuf_json import dump_message
from orbit_lite.actors.values.messages.renames import renamed_field, with_todays_names
from orbit_lite.actors.values.messages.schema import class_in_any, fields_by_name, is_well_known, map_items
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.codec._json.messages import name_of, read_enum
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.plan import UNSET, FieldPlan, json_name
from orbit_lite.errors import quote


class TwoReadings(Misfit):
    """Saved JSON has two meanings, and only an operator can choose."""

    @classmethod
    def because(cls, problem: str) -> TwoReadings:
        return cls(f"{problem}. The value stays saved; see 'Repair a doubtful message' in the guide on upgrades")


def adapted(cls: Any, value: Any, run: Run, dataclass_reader: Callable[[Any], Load]) -> Any:
    """Return saved JSON with today's names, and with one member of each oneof. Raises Misfit.

    Args:
        dataclass_reader: Returns the reader of the form in which release 0.9.0 has saved a class.
    """
    if not isinstance(value, dict):
        return value
    if origin_of(cls) is pb.Any:
        cls = class_in_any(value)
    if cls is None or is_well_known(cls):
        return value
    members = with_single_members(cls, with_todays_names(cls, value), run, is_dataclass=False)
    for name, item in value.items():
        # A state may have kept this member of release 0.9.0 as an unknown field, while the rest changed its form.
        field = renamed_field(cls, name)
        if field is not None and field.kind == "message" and item and members.get(field.name) is item:
            members[field.name] = map_items(field, item, partial(_as_protobuf, dataclass_reader(field.cls)))
    for name, item in members.items():
        field = fields_by_name(cls).get(name)
        if field is None:
            continue
        if name not in (field.name, field.json_name) and name == json_name(field.name) and field.json_name in members:
            raise TwoReadings.because(f"has two values for {cls.__name__}.{field.name}: `{name}`, `{field.json_name}`")
        if field.kind == "enum":
            map_items(field, item, partial(_check_enum_name, cls, field))
        elif field.kind == "message":
            adapt = partial(adapted, field.cls, run=run, dataclass_reader=dataclass_reader)
            members[name] = map_items(field, item, adapt)
    return members


def _as_protobuf(load_dataclass: Load, value: Any) -> Any:
    run = Run(STATE)  # it keeps the unknown fields
    return dump_message(load_dataclass(value, run), run)


def _check_enum_name(cls: Any, field: FieldPlan, item: Any) -> None:
    if isinstance(item, str) and read_enum(field, item, ignore_unknown=True) is UNSET:
        raise Misfit(
            f'has "{quote(item, 60)}" in {cls.__name__}.{field.name}, which {name_of(field.cls)} lacks: keep that name '
            "in the enum, with `option allow_alias = true;` if it was renamed"
        )
