"""The calls of a check, without I/O: draw them, simplify them, and write them as Python."""

from __future__ import annotations

import math
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import betterproto

from orbit_lite.codec._json.messages import origin_of
from orbit_lite.codec.plan import WRITE_ERRORS, FieldPlan, Label, field_states, is_sent, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.converters.presence import build
from orbit_lite.rpc.method import Cardinality, Method

_EDGES: dict[type, list[Any]] = {
    int: [0, -1, -1, 2**31 - 1, 2**31 - 1, -(2**31), 2**32 - 1, 2**63 - 1, 2**64 - 1],
    float: [0.0, -1.0, 1e-30, 3e38, 1e308, math.inf, math.nan],
    str: ["", " ", "0", "-1", "é", "😀", "\0", "\n", "'", '"', "%s", "{", "(", "\\", "a/b", "A b", "a" * 300],
    bytes: [b"", b"\0", b"\xff"],
}
#: A text or an integer id, which may name something in a service: the last word of its field's name, and the value.
Name = tuple[str, Any]


@dataclass(eq=False)
class Call:
    """A call, and what came of it."""

    service: type
    method: Method
    requests: list[Any]
    sent: set[Name]  # the names in the requests
    replies: list[Any] = field(default_factory=list)
    status: str = "no answer"
    is_cut: bool = False  # the check has left before the call ended
    fault: str = ""  # the same text for all calls that meet one bug
    detail: str = ""  # the exception's text
    new: dict[Name, str] = field(default_factory=dict)  # names first seen here → a reply's path, as `[0].id`, or ""


def fields_of(value: Any) -> dict[str, Any]:
    """Return the set fields of a message by name, and nothing for any other value."""
    if not isinstance(value, betterproto.Message):
        return {}
    state = field_states(value)
    return {plan.name: state[plan.name] for plan in plan_of(type(value)).fields if is_sent(plan, state[plan.name])}


def word_of(name: str) -> str:
    """Return the word by which fields match: `id` for `id`, `order_id` and `order_ids`."""
    return name.rstrip("_").rpartition("_")[2].removesuffix("s").replace("parent", "name")


def walk(value: Any, word: str = "", path: str = "") -> Iterator[tuple[str, Any, str]]:
    """Yield the word, value and path of each message and scalar. Of a long list or map, only the ends count."""
    if isinstance(value, list | dict):
        keys = list(value if isinstance(value, dict) else range(len(value)))
        for key in keys[:3] + keys[3:][-3:]:
            yield from walk(value[key], word, f"{path}[{key!r}]")
    else:
        yield word, value, path
        for name, item in fields_of(value).items():
            yield from walk(item, word_of(name), f"{path}.{name}")


def names_in(messages: list[Any]) -> dict[Name, str]:
    """Return the path of each name. Other integers than ids are too often equal by chance."""
    scalars = ((word, value, path) for word, value, path in walk(messages) if type(value) in (str, bytes, int))
    return {(word, value): path for word, value, path in scalars if value and (type(value) is not int or word == "id")}


def script_of(last: Call, calls: list[Call]) -> list[Call]:
    """Return the earlier calls that share a name with a call, those that introduced their names, and the call."""
    script = [last]
    needed = set(last.sent)
    for call in reversed(calls[: calls.index(last)]):
        if call.status == "OK" and (call.sent & last.sent or call.new.keys() & needed):
            script.insert(0, call)
            needed |= call.sent
    return script


class Requests:
    """Draws the requests of a check."""

    def __init__(self, seed: int) -> None:
        from orbit_lite.testing._protos import Sampler  # noqa: PLC0415 - only a running check may need Hypothesis

        self._random = Random(seed)
        self._sampler = Sampler(self._random, _EDGES[str][:-1])
        self._values: defaultdict[object, list[Any]] = defaultdict(list)  # by word, or by the class of a message
        self._issued: defaultdict[str, list[Any]] = defaultdict(list)  # by word
        self._origins: dict[object, Call] = {}  # the first call with each name

    def learn(self, call: Call) -> None:
        """Keep the values of a call that was answered OK, and note in the call which names are new."""
        for word, value, _ in walk([call.requests, call.replies]):
            self._values[type(value) if isinstance(value, betterproto.Message) else word].append(value)
        for name, path in (names_in(call.replies) | dict.fromkeys(call.sent, "")).items():
            # An integer may be guessed before it is issued, and each table may issue it again.
            key = (name, call.method, bool(path)) if isinstance(name[1], int) else name
            if self._origins.setdefault(key, call) is call:
                call.new[name] = path
                if path:
                    self._issued[name[0]].append(name[1])

    def draw(self, methods: list[Method], examples: int) -> Iterator[tuple[Method, list[Any]]]:
        """Yield the method and the requests of each call."""
        for method in reversed(methods):  # readers are mostly declared last, and shall meet an empty service
            if method.client_streaming:
                yield method, []
            yield method, [self._empty(method.request_type)]
        drawable = [method for method in methods if issubclass(method.request_type, betterproto.Message)]
        for method in self._random.sample(drawable * examples, len(drawable) * examples):
            count = self._random.randint(1, 4) if method.client_streaming else 1
            depth = self._random.choice([0, 4, 4, 4, 4, 4])  # 0 draws from `protos`, which services mostly refuse
            yield method, [self._message(method.request_type, depth) for _ in range(count)]

    def _empty(self, cls: Any) -> Any:
        """Return a message with only the fields that proto2 requires."""
        fields = plan_of(cls).fields if issubclass(cls, betterproto.Message) else ()
        return cls(**{plan.name: self._single(plan, 1) for plan in fields if plan.required})

    def _message(self, cls: Any, depth: int) -> Any:
        if depth == 0 or origin_of(cls).__module__.startswith("betterproto."):
            return self._sampler.draw(cls) or self._empty(cls)
        fields = plan_of(cls).fields
        chosen = {plan.oneof or plan.number: plan for plan in self._random.sample(fields, len(fields))}
        values = {}
        for plan in chosen.values():
            # Sub-messages get rarer with each level, or a wide schema would give huge requests.
            chance = min(0.85, (depth - 1) ** 2 / 2 / len(chosen)) if plan.kind == "message" else 0.8
            if plan.required or self._random.random() < chance:
                values[plan.name] = self._field(plan, depth)
        return build(cls, **values)

    def _field(self, plan: FieldPlan, depth: int) -> Any:
        if plan.label not in (Label.REPEATED, Label.MAP):
            return self._single(plan, depth)
        items = [self._single(plan, depth) for _ in range(self._random.randint(1, 3))]
        return items if plan.key is None else {self._scalar(plan.key, "key"): item for item in items}

    def _single(self, plan: FieldPlan, depth: int) -> Any:
        cls: Any = plan.cls
        if plan.kind == "message":
            return self._pick(self._values[cls][-10:], 0.3) or self._message(cls, depth - 1)
        if plan.kind == "enum":
            return self._random.choice([*cls, *cls] if plan.closed else [*cls, *cls, cls.try_value(99)])
        if plan.kind in ("timestamp", "duration"):
            span = timedelta(seconds=self._random.choice([-1, 0, 1, 60, 86_400, 10**9]))
            return span if plan.kind == "duration" else datetime(2020, 2, 29, tzinfo=UTC) + span
        return self._scalar(plan.wrapped or plan.kind, word_of(plan.name))

    def _scalar(self, kind: str, word: str) -> Any:
        number = self._random.randint(1, self._random.choice([5, 100]))
        text = "".join(self._random.choices("abcdefgh", k=5))
        plain = {int: number, float: number / 4, bool: number % 2 == 1, str: text, bytes: text.encode()}
        cls = type(SCALARS[kind].default)
        # Few values are in play, so that several calls meet at the same object.
        value = self._pick(self._issued[word][-2:], 0.7) or self._pick(self._values[word][-10:], 0.35)
        if type(value) is not cls:
            value = self._pick(_EDGES.get(cls, []), 0.45)
        if type(value) is cls:
            with suppress(*WRITE_ERRORS):
                SCALARS[kind].write(value)  # checks the range
                return value
        return plain[cls]

    def _pick(self, values: list[Any], chance: float) -> Any:
        return self._random.choice(values) if values and self._random.random() < chance else None


def simpler(value: Any) -> Iterator[Any]:
    """Yield simpler values, the boldest first. Hypothesis's shrinker would need a service without state."""
    if isinstance(value, betterproto.Message):
        yield from (build(type(value), **fields) for fields in simpler(fields_of(value)))
    elif isinstance(value, Call):
        variants = (less for less in simpler(value.requests) if less or value.method.client_streaming)
        yield from (replace(value, requests=less) for less in variants)
    elif isinstance(value, list):
        yield from (list(items.values()) for items in simpler(dict(enumerate(value))))
    elif isinstance(value, dict):
        yield from ({key: item} for key, item in value.items() if len(value) > 2)
        yield from ({key: item for key, item in value.items() if key != dropped} for dropped in value)
        yield from (value | {key: less} for key, item in value.items() for less in simpler(item))
    elif isinstance(value, str | bytes) and len(value) > 1:
        yield from dict.fromkeys([value[:1], value[: len(value) // 2], value[len(value) // 2 :], value[1:]])
    elif type(value) in (int, float):
        numbers = map(type(value), (1, 2, -1, value // 2**16, value // 10))
        yield from (number for number in numbers if len(str(number)) < len(str(value)))


def renamed(value: Any, names: dict[Any, Any], word: str = "") -> Any:
    """Return a copy of requests in which each `Name` of `names` is replaced by its value there."""
    if isinstance(value, list):
        return [renamed(item, names, word) for item in value]
    if isinstance(value, dict):
        return {key: renamed(item, names, word) for key, item in value.items()}
    if isinstance(value, betterproto.Message):
        fields = {name: renamed(item, names, word_of(name)) for name, item in fields_of(value).items()}
        return build(type(value), **fields)
    return names.get((word, value), value) if type(value) in (str, bytes, int) else value


class Source:
    """The statements that repeat calls on a `channel`. `options` is the text of further arguments for each call."""

    def __init__(self, script: list[Call], options: str) -> None:
        self._imports: set[str] = set()
        self._classes: dict[str, type] = {}
        self._expressions: dict[Name, str] = {}  # a new service issues other ids, so they come from its replies
        statements = []
        for number, call in enumerate(script, 1):
            variable = f"replies{number}" if call.method.server_streaming else f"reply{number}"
            statements += self._call(call, variable, options)
            for name, path in call.new.items():
                if path:
                    place = path if call.method.server_streaming else path.removeprefix("[0]")
                    self._expressions.setdefault(name, variable + place)
        self.lines = [*sorted(self._imports), *statements]

    def _call(self, call: Call, variable: str, options: str) -> list[str]:
        method = call.method
        request = self._value(call.requests if method.client_streaming else call.requests[0])
        replies = "[reply async for reply in call]"
        if call.is_cut:
            replies = f"[await anext(call) for _ in range({len(call.replies)})]"
        for base in call.service.__mro__:
            stub: Any = getattr(sys.modules.get(base.__module__), base.__name__.removesuffix("Base") + "Stub", None)
            for name in dir(stub) if stub else ():
                if name.replace("_", "").lower() == method.path.rpartition("/")[2].replace("_", "").lower():
                    start = f"{self._class(stub)}(channel).{name}({request}{options})"
                    if method.server_streaming:
                        return [f"call = {start}", f"{variable} = {replies}"]
                    return [f"{variable} = await {start}"]
        kind = "_".join("STREAM" if many else "UNARY" for many in (method.client_streaming, method.server_streaming))
        rest = f"{self._class(method.request_type)}, {self._class(method.reply_type)}{options}"
        return [
            f"async with channel.request({method.path!r}, {self._class(Cardinality)}.{kind}, {rest}) as call:",
            f"    await call.{'send_all' if method.client_streaming else 'send_message'}({request})",
            f"    {variable} = {replies if method.server_streaming else 'await call.recv_message()'}",
        ]

    def _class(self, cls: type) -> str:
        if self._classes.setdefault(cls.__name__, cls) is cls:
            self._imports.add(f"from {cls.__module__} import {cls.__name__}")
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
