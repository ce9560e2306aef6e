"""Keeps the deprecated ways of using `orbit_lite.actors` working, with warnings.

Handlers and invokers of earlier releases return a result's value, where the library now expects its JSON text.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn, warn_about
from orbit_lite._values.arguments import parse_result, render_json
from orbit_lite.config import YEAR
from orbit_lite.errors import SerializationError
from orbit_lite.model import Json, JsonText

_TEXT = frozenset({"str", str(str), "str | None", "Optional[str]", "typing.Optional[str]"})


def give_values(instance: Any, method: str) -> None:
    """Patch an async method of `instance`, so that it returns parsed values instead of JSON text.

    Programs that were written for earlier releases expect parsed values.
    """
    new = getattr(instance, method)

    async def old(*arguments: Any, **named: Any) -> Json:
        return parse_result(await new(*arguments, **named))

    vars(instance).update({method: old, "_gives_values": True})


class AsText:
    """Wraps a user's handler or invoker, so that one of its methods always returns JSON text.

    A method that was written for an earlier release returns plain values, which this wrapper encodes. A newer method
    returns JSON text itself. The return annotation tells the two apart: `Json` means plain values, and `JsonText` or
    `str` means text. Without such an annotation, the method's first result other than None decides.

    A method that is known to return text may still return a plain value now and then. The wrapper encodes that value,
    but goes on treating the method as one that returns text.
    """

    def __init__(self, given: Any, method: str) -> None:
        self._given = given
        self._method = method
        self._gives_values = hasattr(given, "_gives_values")
        self._gives_text = False
        setattr(self, method, self._call)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._given, name)

    async def _call(self, *arguments: Any, **named: Any) -> JsonText:
        method = getattr(self._given, self._method)
        result: JsonText | Any = await method(*arguments, **named)
        if not self._gives_values:
            annotation = str(inspect.get_annotations(method).get("return", ""))
            if annotation.endswith(("JsonText", str(JsonText))):
                return result
            if _is_json(result) and not (annotation.endswith("Json") or "dict[" in annotation):
                self._gives_text = True
                return result
            warn_about(method, f"A value as the result of {self._method}", "return its JSON text: json.dumps(value)")
            self._gives_values = result is not None and not self._gives_text and annotation not in _TEXT
        return render_json(result, "the result")


def _is_json(result: object) -> bool:
    if not isinstance(result, str):
        return isinstance(result, bytes)
    try:
        parse_result(result)
    except SerializationError:
        return False
    return True


def actor_config(new: Callable[..., None], self: object, **settings: Any) -> None:
    warn("An invocation_timeout without a limit", 'it means 366 days; write a duration, such as "30d"')
    new(self, **settings | {"invocation_timeout": YEAR})


def register(new: Callable[..., Any], self: object, /, **given: Any) -> Any:
    warn("register(cls=)", "pass the class by position")
    return new(self, given.pop("cls"), **given)


def actor(access: Any, addressable_type: str | None, key: object) -> Any:
    """Serve the deprecated call `actor(addressable_type=…)`: warn, and return the actor's reference."""
    if addressable_type is None:
        raise TypeError("actor() needs an actor's class, or the name of its type")
    warn("actor(addressable_type=)", "pass the type by position")
    return access.actor(addressable_type, key)


def ignore_annotation(function: object, name: str, problem: str) -> None:
    """Warn that an annotation is unusable and ignored. Log that too, because Python hides the warning by default."""
    advice = f"{problem}. Until you correct it, values pass as plain JSON"
    warn_about(function, f"The unusable annotation of {name!r}", advice)
    logging.getLogger("orbit_lite.actors").warning("the annotation of %r is ignored: %s", name, advice)
