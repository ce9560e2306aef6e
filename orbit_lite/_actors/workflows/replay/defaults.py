"""The default arguments of a run. They are saved when it begins, so that new code does not change them."""

from __future__ import annotations

import inspect
from contextlib import suppress
from functools import lru_cache
from typing import Any

from orbit_lite._values.arguments import json_copy
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError

_signature = lru_cache(1024)(inspect.signature)


def defaults_of(method: Method, argument_count: int) -> dict[str, Any]:
    """Return, as JSON, the defaults that apply to a call with so many arguments. Those that are no values stay out."""
    saved = {}
    for place, (name, parameter) in enumerate(_signature(method.function).parameters.items()):
        default = parameter.default
        if default is parameter.empty:
            continue
        if place <= argument_count and parameter.kind is not parameter.KEYWORD_ONLY:  # `self` has place 0
            continue
        with suppress(OrbitError):
            form = method.annotation_form(name, False)
            value = json_copy(default if form is None else form.dump(default, name), name)
            loaded = _load(method, name, value)
            if type(loaded) is type(default) and loaded == default:
                saved[name] = value
    return saved


def call_with(method: Method, arguments: tuple[Any, ...], defaults: dict[str, Any]) -> Any:
    """Call a workflow's function. Raises OrbitError if a saved default no longer fits."""
    if not defaults:
        return method.function(*arguments)
    bound = _signature(method.function).bind(*arguments)
    for name in defaults.keys() & bound.signature.parameters.keys() - bound.arguments.keys():
        bound.arguments[name] = _load(method, name, defaults[name])
    bound.apply_defaults()
    return method.function(*bound.args, **bound.kwargs)


def _load(method: Method, name: str, value: Any) -> Any:
    form = method.annotation_form(name, False)
    value = json_copy(value, name)
    return value if form is None else form.load(value, name)
