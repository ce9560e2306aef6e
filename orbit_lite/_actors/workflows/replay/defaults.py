"""Saves a workflow's default arguments when a run begins, so that a deploy with other defaults does not change it."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from orbit_lite._actors.calls.parameters import Binding, form_of_parameter
from orbit_lite._values.arguments import json_copy
from orbit_lite._values.changes.stamps import BLANK
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError


def defaults_of(binding: Binding) -> dict[str, Any]:
    """Return the defaults of the parameters that a call leaves out, as JSON values by name.

    A default that does not survive the conversion to JSON and back is omitted.
    """
    method = binding.method
    saved = {}
    for parameter in binding.left_out:
        name = parameter.name
        default = parameter.default
        with suppress(OrbitError):
            form = form_of_parameter(method, name)
            value = json_copy(default if form is None else form.dump(default, name), name)
            loaded = _load(method, name, value)
            if type(loaded) is type(default) and loaded == default:
                saved[name] = value
    return saved


def load_defaults(binding: Binding, saved: dict[str, Any]) -> dict[str, Any]:
    """Convert a run's saved defaults back to Python values, for the parameters that the call still leaves out.

    Raises OrbitError if a value no longer fits its parameter's annotation.
    """
    names = [parameter.name for parameter in binding.left_out]
    return {name: _load(binding.method, name, saved[name]) for name in names if name in saved}


def _load(method: Method, name: str, value: Any) -> Any:
    form = form_of_parameter(method, name)
    value = json_copy(value, name)
    return value if form is None else form.load(value, name, stamp=BLANK)
