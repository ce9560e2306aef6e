"""Write a script as Python statements, which a user can paste into a test that has a `channel`.

The program has the failed call, and the earlier calls that share a text or an id with it. An integer is an id only if
its field's name ends in the word `id`. The program omits refused calls, and cannot see other dependencies. If two
tables issue the same integer ids, it may take an id from the wrong reply.
"""

import math
import re
import sys
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

import betterproto

from orbit_lite.codec.plan import plan_of
from orbit_lite.rpc.method import Cardinality
from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.names import Name, word_of
from orbit_lite.testing.check.schema import values_of

_LONG_RUN = re.compile(r"(.)\1{19,}")  # of one character


def program_of(script: list[Call], options: list[str]) -> list[str]:
    """Return the lines of a program that repeats a script.

    Args:
        script: the calls, of which the last meets the bug.
        options: further arguments for each call, such as `timeout=2`.
    """
    writer = _Writer(options)
    statements = []
    for number, call in enumerate(script, 1):
        lines = writer.call(call, number)
        if not call.is_accepted and call is not script[-1]:
            lines = writer.suppressed(lines)
        statements += lines
    return [*sorted(writer.imports), *statements]


class _Writer:
    """Writes the calls of one program, in their order.

    Attributes:
        imports: the import statements that the lines so far need.
    """

    def __init__(self, options: list[str]) -> None:
        self.imports: set[str] = set()
        self._options = options
        self._classes: dict[str, type] = {}  # by the name under which each is imported
        self._expressions: dict[Name, str] = {}  # a new service issues other ids, so they come from its replies

    def call(self, call: Call, number: int) -> list[str]:
        """Return the lines that make a call, and keep its replies in a variable with this number."""
        method = call.method
        variable = f"replies{number}" if method.server_streaming else f"reply{number}"
        request = self._value(call.requests if method.client_streaming else call.requests[0])
        lines = self._stub_call(call, request, variable) or self._channel_call(call, request, variable)
        for name, path in call.issued.items():
            path_in_variable = path if method.server_streaming else path.removeprefix("[0]")
            self._expressions.setdefault(name, variable + path_in_variable)
        return lines

    def suppressed(self, lines: list[str]) -> list[str]:
        """Return the lines within a block that ignores their failure."""
        return [f"with {self._class(suppress)}(Exception):", *(f"    {line}" for line in lines)]

    def _stub_call(self, call: Call, request: str, variable: str) -> list[str] | None:
        found = _find_stub(call)
        if found is None:
            return None
        stub, function = found
        arguments = ", ".join([request, *self._options])
        expression = f"{self._class(stub)}(channel).{function}({arguments})"
        if call.method.server_streaming:
            return [f"call = {expression}", f"{variable} = {_stream_reading(call)}"]
        return [f"{variable} = await {expression}"]

    def _channel_call(self, call: Call, request: str, variable: str) -> list[str]:
        method = call.method
        types = [self._class(method.request_type), self._class(method.reply_type)]
        client_side = "STREAM" if method.client_streaming else "UNARY"
        server_side = "STREAM" if method.server_streaming else "UNARY"
        cardinality = f"{self._class(Cardinality)}.{client_side}_{server_side}"
        arguments = ", ".join([repr(method.path), cardinality, *types, *self._options])
        send = "send_all" if method.client_streaming else "send_message"
        reading = _stream_reading(call) if method.server_streaming else "await call.recv_message()"
        return [
            f"async with channel.request({arguments}) as call:",
            f"    await call.{send}({request})",
            f"    {variable} = {reading}",
        ]

    def _class(self, cls: type) -> str:
        """Import a class, and return its name. A second class of the same name is written with its module."""
        if self._classes.setdefault(cls.__name__, cls) is cls:
            self.imports.add(f"from {cls.__module__} import {cls.__name__}")
            return cls.__name__
        self.imports.add(f"import {cls.__module__}")
        return f"{cls.__module__}.{cls.__name__}"

    def _value(self, value: Any, word: str = "") -> str:
        """Return the expression for a value. `word` is that of its field, and "" for a whole request."""
        match value:
            case list():
                items = [self._value(item, word) for item in value]
                return "[" + ", ".join(items) + "]"
            case dict():
                items = [f"{key!r}: {self._value(item, word)}" for key, item in value.items()]
                return "{" + ", ".join(items) + "}"
            case betterproto.Enum():
                member = value.name or f"try_value({int(value)})"
                return f"{self._class(type(value))}.{member}"
            case datetime():  # the repr of a time with nanoseconds is no Python
                return f"{self._class(datetime)}.fromisoformat({datetime.isoformat(value)!r})"
            case timedelta():
                return f"{self._class(timedelta)}({value.days}, {value.seconds}, {value.microseconds})"
            case float() if not math.isfinite(value):
                return f"float('{value}')"
            case str() | bytes() | int() | float():
                return self._expressions.get(Name(word, value), _literal(value))
            case _:
                return self._message(value, is_nested=bool(word))

    def _message(self, message: Any, *, is_nested: bool) -> str:
        if _needs_bytes(message, is_nested=is_nested):
            return f"{self._class(type(message))}.FromString({message.SerializeToString()!r})"
        arguments = [f"{field}={self._value(value, word_of(field))}" for field, value in values_of(message).items()]
        return f"{self._class(type(message))}({', '.join(arguments)})"


def _literal(value: object) -> str:
    """Return the expression for a scalar, in which a long run of one character is a product."""
    if not isinstance(value, str) or (run := _LONG_RUN.search(value)) is None:
        return repr(value)
    parts = [repr(value[: run.start()]), f"{run[1]!r} * {len(run[0])}", _literal(value[run.end() :])]
    return " + ".join(part for part in parts if part != "''")


def _needs_bytes(message: Any, *, is_nested: bool) -> bool:
    """Return whether a call of its constructor cannot repeat a message."""
    if not isinstance(message, betterproto.Message) or message._unknown_fields:
        return True
    # An empty sub-message from the constructor may count as unset.
    return is_nested and not values_of(message) and not plan_of(type(message)).nullable


def _stream_reading(call: Call) -> str:
    """Return the expression that reads a stream of replies as far as the check has read it."""
    if call.is_cut:
        return f"[await anext(call) for _ in range({len(call.replies)})]"
    return "[reply async for reply in call]"


def _find_stub(call: Call) -> tuple[type, str] | None:
    """Return the generated stub for a call, and the name of its function. `ShopStub` is in the module of `ShopBase`."""
    method_name = _without_casing(call.method.path.rpartition("/")[2])
    for base in call.service.__mro__:
        stub_name = base.__name__.removesuffix("Base") + "Stub"
        stub = getattr(sys.modules.get(base.__module__), stub_name, None)
        if stub is None:
            continue
        for function in dir(stub):
            if _without_casing(function) == method_name and not function.startswith("__"):
                return stub, function
    return None


def _without_casing(identifier: str) -> str:
    """Return the same text for `GetBook` and `get_book`."""
    return identifier.replace("_", "").lower()
