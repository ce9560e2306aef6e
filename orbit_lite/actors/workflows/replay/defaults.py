"""Saves a workflow's default arguments when a run begins, so that a deploy with other defaults does not change it."""

from __future__ import annotations

from contextlib import suppress
from inspect import Parameter
from typing import Any

from orbit_lite.actors.calls.parameters import Binding, form_of_parameter
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.values.base import RESULT, Run, refused
from orbit_lite.actors.values.changes.stamps import BLANK, DATACLASS_STRUCT, PROTOBUF_JSON
from orbit_lite.actors.values.forms import Form
from orbit_lite.actors.values.methods import Method
from orbit_lite.errors import OrbitError, SerializationError


def defaults_of(binding: Binding) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the defaults of the parameters that a call leaves out, as JSON values by name, and their stamps by name.

    A default that does not survive the conversion to JSON and back is omitted.
    """
    method = binding.method
    saved = {}
    stamps = {}
    for parameter in binding.left_out:
        name = parameter.name
        default = parameter.default
        with suppress(OrbitError):
            form = form_of_parameter(method, name)
            value = json_copy(default if form is None else form.dump(default, name), name)
            loaded = value if form is None else _read_back(form, name, value)
            if type(loaded) is type(default) and loaded == default:
                saved[name] = value
                if form is not None and form.plain is None:
                    stamps[name] = form.stamp()
    return saved, stamps


def _read_back(form: Form, name: str, value: Any) -> Any:
    """Load a default that is about to be saved. Raises OrbitError if its JSON would have two readings."""
    if not form.conversion.has_messages:
        return form.load(json_copy(value, name), name)
    return _reading(form, name, value, BLANK)


def load_defaults(binding: Binding, saved: dict[str, Any], stamps: dict[str, str]) -> dict[str, Any]:
    """Convert a run's saved defaults back to Python values, for the parameters that the call still leaves out.

    Raises OrbitError if a value no longer fits its parameter's annotation.
    """
    return {
        parameter.name: _load(binding.method, parameter, saved[parameter.name], stamps.get(parameter.name))
        for parameter in binding.left_out
        if parameter.name in saved
    }


def _load(method: Method, parameter: Parameter, value: Any, stamp: str | None) -> Any:
    name = parameter.name
    form = form_of_parameter(method, name)
    value = json_copy(value, name)
    if form is None:
        return value
    return form.load(value, name, stamp=stamp or _substitute_stamp(form, parameter, value), is_for_work=True)


def _substitute_stamp(form: Form, parameter: Parameter, value: Any) -> str | None:
    """Return the stamp with which to read a default that has none, as releases up to 0.11.0 save it.

    The stamp counts no upgrades, so loading warns of an upgrade that might apply. Raises SerializationError.
    """
    if form.conversion.has_messages:
        return _form_of_messages(form, parameter, value)
    has_upgrades = any(any(owners.values()) for owners in form.conversion.owners)
    # Only a value with a stamp is checked for upgrades and for renamed fields.
    return BLANK if has_upgrades or _may_lose_a_field(form, parameter.name, value) else None


def _may_lose_a_field(form: Form, name: str, value: Any) -> bool:
    if form.plain is not None:
        return False
    run = Run(RESULT, is_verbatim=True)
    try:
        form.conversion.load(json_copy(value, name), run)
    except Exception:  # noqa: BLE001  # the real load raises it again, unless an upgrade helps
        return True
    return bool(run.loss())


def _form_of_messages(form: Form, parameter: Parameter, value: Any) -> str:
    """Return a stamp that says in which form a default's messages were saved. Raises SerializationError.

    Release 0.9.0 saved a Struct in another form. Today's default decides.
    """
    name = parameter.name
    with suppress(OrbitError):
        if form.dump(parameter.default, name) == value:
            return PROTOBUF_JSON
    readings = {}
    for stamp in (PROTOBUF_JSON, DATACLASS_STRUCT):
        with suppress(OrbitError):
            readings[stamp] = _reading(form, name, value, stamp)
            if readings[stamp] == parameter.default:
                return stamp
    if len(readings) == 2 and readings[PROTOBUF_JSON] != readings[DATACLASS_STRUCT]:
        form.load(value, name, stamp=PROTOBUF_JSON, is_for_work=True)  # a renamed field has another cure
        raise SerializationError(
            f"the saved default of `{name}` has a Struct or a Value that release 0.9.0 would read differently, and "
            "neither reading is today's default: put the earlier default back until the run has ended"
        )
    return next(iter(readings), PROTOBUF_JSON)


def _reading(form: Form, name: str, value: Any, stamp: str) -> Any:
    """Return what JSON means with this stamp, without a warning or an error about unknown fields."""
    run = Run(RESULT, is_verbatim=True)
    run.stamp = stamp
    try:
        return form.conversion.load(json_copy(value, name), run)
    except Exception as error:  # the constructors of users' classes may raise anything
        raise refused(name, error) from error
