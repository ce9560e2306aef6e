"""Write calls as Python for a test."""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

import betterproto

from orbit_lite.codec.plan import plan_of
from orbit_lite.rpc.method import Cardinality
from orbit_lite.testing._check.history import Call, Name, fields_of, word_of


class Source:
    """The statements that repeat calls on a `channel`.

    Args:
        services: the service of each method, by its path.
        options: the text of further arguments for each call.
    """

    def __init__(self, script: list[Call], services: Mapping[str, object], options: str) -> None:
        self._imports: set[str] = set()
        self._classes: dict[str, type] = {}
        self._expressions: dict[Name, str] = {}  # a new service issues other ids, so they come from its replies
        statements = []
        for number, call in enumerate(script, 1):
            variable = f"replies{number}" if call.method.server_streaming else f"reply{number}"
            statements += self._call(call, variable, services[call.method.path], options)
            for name, path in call.issued.items():
                place = path if call.method.server_streaming else path.removeprefix("[0]")
                self._expressions.setdefault(name, variable + place)
        for module in {cls.__module__ for cls in self._classes.values()}:
            names = sorted(name for name, cls in self._classes.items() if cls.__module__ == module)
            self._imports.add(f"from {module} import {', '.join(names)}")
        self.lines = [*sorted(self._imports), *statements]

    def _call(self, call: Call, variable: str, service: object, options: str) -> list[str]:
        method = call.method
        request = self._value(call.requests if method.client_streaming else call.requests[0])
        replies = "[reply async for reply in call]"
        if call.is_cut:
            replies = f"[await anext(call) for _ in range({len(call.replies)})]"
        for base in type(service).__mro__:
            stub: Any = getattr(sys.modules.get(base.__module__), base.__name__.removesuffix("Base") + "Stub", None)
            for name in dir(stub) if stub else ():
                if name.replace("_", "").lower() == method.path.rpartition("/")[2].replace("_", "").lower():
                    start = f"{self._class(stub)}(channel).{name}({request}{options})"
                    if method.server_streaming:
                        return [f"call = {start}", f"{variable} = {replies}"]
                    return [f"{variable} = await {start}"]
        sides = "_".join("STREAM" if many else "UNARY" for many in (method.client_streaming, method.server_streaming))
        kind = f"{self._class(Cardinality)}.{sides}"
        types = f"{self._class(method.request_type)}, {self._class(method.reply_type)}"
        return [
            f"async with channel.request({method.path!r}, {kind}, {types}{options}) as call:",
            f"    await call.{'send_all' if method.client_streaming else 'send_message'}({request})",
            f"    {variable} = {replies if method.server_streaming else 'await call.recv_message()'}",
        ]

    def _class(self, cls: type) -> str:
        if self._classes.setdefault(cls.__name__, cls) is cls:
            return cls.__name__
        self._imports.add(f"import {cls.__module__}")
        return f"{cls.__module__}.{cls.__name__}"

    def _value(self, value: Any, word: str = "") -> str:
        match value:
            case list():
                return f"[{', '.join(self._value(item, word) for item in value)}]"
            case dict():
                return "{" + ", ".join(f"{key!r}: {self._value(item, word)}" for key, item in value.items()) + "}"
            case betterproto.Enum():
                return f"{self._class(type(value))}.{value.name or f'try_value({int(value)})'}"
            case datetime():  # a copy, since the repr of a time with nanoseconds is no Python
                self._imports.add("import datetime")
                return repr(datetime.combine(value, value.timetz()))
            case timedelta():
                self._imports.add("import datetime")
                return repr(timedelta(value.days, value.seconds, value.microseconds))
            case float() if not math.isfinite(value):
                return f"float('{value}')"
            case str() | bytes() | int() | float():
                return self._expressions.get((word, value), repr(value))
        fields = [f"{name}={self._value(item, word_of(name))}" for name, item in fields_of(value).items()]
        # An empty sub-message from the constructor may count as unset.
        if getattr(value, "_unknown_fields", b"") or (word and not fields and not plan_of(type(value)).nullable):
            return f"{self._class(type(value))}.FromString({bytes(value)!r})"
        return f"{self._class(type(value))}({', '.join(fields)})"
