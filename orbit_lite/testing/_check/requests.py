"""Draw requests, and simplify them.

Services refuse most messages of `protos`, so five of six requests are filled with plain and reused values instead.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import betterproto

from orbit_lite.codec._json.messages import origin_of
from orbit_lite.codec.plan import WRITE_ERRORS, FieldPlan, Label, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.converters.presence import build
from orbit_lite.rpc.method import Method
from orbit_lite.testing._check.history import History, fields_of, word_of
from orbit_lite.testing._protos import Sampler

_EDGES: dict[type, list[Any]] = {
    int: [0, -1, -1, 2**31 - 1, 2**31 - 1, -(2**31), 2**32 - 1, 2**63 - 1, 2**64 - 1],
    float: [0.0, -1.0, 1e-30, 3e38, 1e308, math.inf, math.nan],
    str: ["", " ", "0", "-1", "é", "😀", "\0", "\n", "'", '"', "%s", "{", "(", "\\", "a/b", "A b", "a" * 300],
    bytes: [b"", b"\0", b"\xff"],
}


class Requests:
    """Draws the requests of a check."""

    def __init__(self, history: History, seed: int) -> None:
        self._history = history
        self._newest: dict[str, object] = {}  # by word, the ids that other methods have just issued
        self._random = Random(seed)
        self._sampler = Sampler(self._random, _EDGES[str][:-1])

    def draw(self, method: Method) -> list[Any]:
        """Return the requests for one call."""
        self._newest = {word: value for word, (value, issuer) in self._history.newest.items() if issuer != method}
        count = self._random.randint(1, 4) if method.client_streaming else 1
        depth = self._random.choice([0, 4, 4, 4, 4, 4])
        return [self._message(method.request_type, depth) for _ in range(count)]

    def empty(self, cls: Any) -> Any:
        """Return a message with only the fields that proto2 requires."""
        fields = plan_of(cls).fields if issubclass(cls, betterproto.Message) else ()
        return cls(**{field.name: self._single(field, 1) for field in fields if field.required})

    def _message(self, cls: Any, depth: int) -> Any:
        if depth == 0 or origin_of(cls).__module__.startswith("betterproto."):
            return self._sampler.draw(cls) or self.empty(cls)
        fields = plan_of(cls).fields
        chosen = {field.oneof or field.number: field for field in self._random.sample(fields, len(fields))}
        values = {}
        for field in chosen.values():
            # Sub-messages get rarer with each level, or a wide schema would give huge requests.
            chance = min(0.85, (depth - 1) ** 2 / 2 / len(chosen)) if field.kind == "message" else 0.8
            if word_of(field.name) in self._newest:
                chance = 0.93
            if field.required or self._random.random() < chance:
                values[field.name] = self._field(field, depth)
        return build(cls, **values)

    def _field(self, field: FieldPlan, depth: int) -> Any:
        if field.label not in (Label.REPEATED, Label.MAP):
            return self._single(field, depth)
        items = [self._single(field, depth) for _ in range(self._random.randint(1, 3))]
        return items if field.key is None else {self._scalar(field.key, "key"): item for item in items}

    def _single(self, field: FieldPlan, depth: int) -> Any:
        cls: Any = field.cls
        if field.kind == "message":
            return self._reused(cls, 0.3) or self._message(cls, depth - 1)
        if field.kind == "enum":
            return self._random.choice([*cls, *cls] if field.closed else [*cls, *cls, cls.try_value(99)])
        if field.kind in ("timestamp", "duration"):
            span = timedelta(seconds=self._random.choice([-1, 0, 1, 60, 86_400, 10**9]))
            return span if field.kind == "duration" else datetime(2020, 2, 29, tzinfo=UTC) + span
        return self._scalar(field.wrapped or field.kind, word_of(field.name))

    def _scalar(self, kind: str, word: str) -> Any:
        number = self._random.randint(1, self._random.choice([5, 100]))
        text = "".join(self._random.choices("abcdefgh", k=5))
        plain = {int: number, float: number / 4, bool: number % 2 == 1, str: text, bytes: text.encode()}
        cls = type(SCALARS[kind].default)
        value = self._reused(word, 0.45)
        if self._random.random() < (0.75 if word == "id" else 0.5):
            value = self._newest.get(word, value)
        if type(value) is not cls and self._random.random() < 0.4:
            value = self._random.choice(_EDGES.get(cls, [None]))
            if cls is str and self._random.random() < 0.5:
                value += "".join(self._random.sample(_EDGES[str][:-1], 4))
        if type(value) is cls:
            with suppress(*WRITE_ERRORS):
                SCALARS[kind].write(value)  # checks the range
                return value
        return plain[cls]

    def _reused(self, key: object, chance: float) -> Any:
        """Return a recent value, or None. Few values are in play, so that several calls meet at the same object."""
        places = list(self._history.values[key].values())
        if places and self._random.random() < chance:
            return self._random.choice(self._random.choice(places)[-3:])
        return None


def simpler(value: Any) -> Iterator[Any]:
    """Yield simpler values, the boldest first. Hypothesis's shrinker would need a service without state."""
    if isinstance(value, betterproto.Message):
        yield from (build(type(value), **fields) for fields in simpler(fields_of(value)))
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
