"""The calls of a check, without I/O: draw them, vary them, simplify them, and write them as Python."""

import math
import sys
from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from itertools import product
from random import Random
from typing import Any

import betterproto

from orbit_lite.codec._json.messages import WELL_KNOWN, origin_of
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
_HARMFUL = _EDGES | {bool: [False, True], str: ["", " ", "'", "\0", "😀", '"%s{(\n\\', "a" * 300]}  # sent in turn
_MANY = (Label.REPEATED, Label.MAP)
_MASK = WELL_KNOWN["google.protobuf.FieldMask"]
#: A text or an integer id, which may name something in a service: the last word of its field's name, and the value.
Name = tuple[str, Any]


@dataclass(eq=False)
class Call:
    """A call, and what came of it."""

    service: type
    method: Method
    requests: list[Any]
    sent: set[Name]  # the names in the requests
    known: set[Name]  # the part of `sent` that `known=` has given
    replies: list[Any] = field(default_factory=list)
    shape: set[tuple[str, bool]] = field(default_factory=set)  # each field of a reply, and whether it has several items
    status: str = "no answer"
    is_cut: bool = False  # the check has left before the call ended
    fault: str = ""  # the same text for all calls that meet one bug
    detail: str = ""  # the exception's text
    new: dict[Name, str] = field(default_factory=dict)  # names first seen here → a reply's path, as `[0].id`, or ""


def fields_of(value: Any) -> dict[str, Any]:
    """Return the set fields of a message by name, and nothing for any other value."""
    plans = plan_of(type(value)).fields if isinstance(value, betterproto.Message) else ()
    state = field_states(value) if plans else {}
    return {plan.name: state[plan.name] for plan in plans if is_sent(plan, state[plan.name])}


def word_of(name: str) -> str:
    """Return the word by which fields match: `id` for `id`, `order_id` and `order_ids`."""
    return name.rstrip("_").rpartition("_")[2].removesuffix("s").replace("parent", "name")


def walk(value: Any, word: str = "", path: str = "") -> Iterator[tuple[Any, Any, str]]:
    """Yield the class or word, value and path of each message or scalar. Of a long list or map, the ends count."""
    if isinstance(value, list | dict):
        keys = list(value if isinstance(value, dict) else range(len(value)))
        for key in keys[:3] + keys[3:][-3:]:
            yield from walk(value[key], word, f"{path}[{key!r}]")
    elif not isinstance(value, betterproto.Message):
        yield word, value, path
    elif origin_of(type(value)) is not _MASK:  # its paths name nothing that a service stores
        yield type(value), value, path
        for name, item in fields_of(value).items():
            yield from walk(item, word_of(name), f"{path}.{name}")
            if name == "name" and type(item) is str:  # a field `bucket` takes the name of a `Bucket`
                yield word_of(betterproto.casing.snake_case(type(value).__name__)), item, f"{path}.name"


def names_in(messages: list[Any]) -> dict[Name, str]:
    """Return the path of each name. Other integers than ids are too often equal by chance."""
    scalars = ((word, value, path) for word, value, path in walk(messages) if type(value) in (str, bytes, int))
    return {(word, value): path for word, value, path in scalars if value and (type(value) is not int or word == "id")}


def script_of(last: Call, calls: list[Call], *, sharing: bool = True) -> list[Call]:
    """Return the calls that share a name with a call (if `sharing`), those that introduced the names, and the call."""
    script, needed = [last], set(last.sent)
    shared = last.sent - last.known if sharing else set()  # most calls have a known name
    parents: list[object] = []  # of each list that has shown a needed name: the calls that filled the list matter too
    for call in reversed(calls[: calls.index(last)]):
        may_add = parents and len(script) < 100 and (call.new or (call.fault and not call.is_cut))  # crashes store too
        adds = may_add and any(value in parents for request in call.requests for value in fields_of(request).values())
        if adds or (call.status == "OK" and not (shared.isdisjoint(call.sent) and needed.isdisjoint(call.new))):
            if sharing and any(map(call.new.get, needed)) and list in map(type, fields_of(call.replies[0]).values()):
                parents += [value for _, value in call.sent]
            script.insert(0, call)
            needed |= call.sent
    return script


def _fitting(kind: str, values: list[Any]) -> Iterator[Any]:
    for value in values:
        with suppress(*WRITE_ERRORS):  # writing checks the range
            yield from [value] if type(value) is type(SCALARS[kind].default) and SCALARS[kind].write(value) else ()


def _plans(cls: Any) -> tuple[FieldPlan, ...]:
    """Return the fields of a message class, but not those of a well-known type, whose values follow rules."""
    is_free = cls and issubclass(cls, betterproto.Message) and not origin_of(cls).__module__.startswith("betterproto.")
    return plan_of(cls).fields if is_free else ()


class Requests:
    """Draws and varies the requests of a check."""

    def __init__(self, seed: int, known: list[Any]) -> None:
        from orbit_lite.testing._protos import Sampler  # noqa: PLC0415 - only a running check may need Hypothesis

        self._random = Random(seed)
        self._sampler = Sampler(self._random, _EDGES[str][:-1])
        self._is_plain = False  # the current request has no extreme values
        self._density = 0.8  # the chance of a field in the current request
        self._values: defaultdict[object, list[Any]] = defaultdict(list)  # by word, or by the class of a message
        self._issued: defaultdict[object, dict[object, list[Any]]] = defaultdict(dict)  # and by method, or "known"
        self._accepted: defaultdict[object, list[list[Any]]] = defaultdict(list)  # pools, by method and word
        self._origins: dict[object, Call] = {}  # the first call with each name
        self._known = [type(row).FromString(row.SerializeToString()) for row in known]  # a service may change the rows
        self.known_values: set[object] = set()  # of names
        for word, value, _ in (part for message in self._known for part in walk(message)):
            ups = range(2, value.count("/"), 2) if word == "name" and type(value) is str else ()
            values = [value, *(value.rsplit("/", up)[0] for up in ups)]  # `shelves/1/books/2` implies `shelves/1`
            self._issued[word].setdefault("known", []).extend(values)
            self.known_values.update(values if word == "id" or type(value) in (str, bytes) else ())

    def learn(self, call: Call) -> None:
        """Keep the values of a call that was answered OK, and note in the call which names are new."""
        for word, value, _ in walk([call.requests, call.replies]):
            self._values[word].append(value)
        fields = (pair for reply in call.replies for pair in fields_of(reply).items())
        call.shape = {(name, isinstance(value, list) and len(value) > 1) for name, value in fields}
        is_known = any(request is message for request in call.requests for message in self._known)
        for name, path in (names_in(call.replies) | dict.fromkeys(call.sent, "")).items():
            if name[1] in self.known_values and not is_known and not (path and isinstance(name[1], int)):
                continue  # the fixture has brought this name
            # An integer may be guessed before it is issued, and each table may issue it again.
            key = (name, call.method, bool(path)) if isinstance(name[1], int) else name
            if self._origins.setdefault(key, call) is call:
                call.new[name] = path
                if path:
                    self._issued[name[0]].setdefault(call.method, []).append(name[1])
        for word, value in sorted(call.sent, key=repr):  # `name` is a shelf's for one method, and a book's for another
            self._accepted[call.method, word] += [pool for pool in self._issued[word].values() if value in pool]

    def draw(self, methods: list[Method], examples: int, done: Container[Method]) -> Iterator[tuple[str, Method, Any]]:
        """Yield the stage, the method and the requests of each call. The first stage, "", is not to be varied."""
        for method in reversed(methods):  # readers are mostly declared last, and shall meet an empty service
            self._method = method
            yield from [("", method, [])] if method.client_streaming else ()
            yield "", method, [self._empty(method.request_type)]
        # Calls that may delete a known resource wait here. Children are mostly declared after their parents.
        waiting: dict[Method, list[Any]] = {method: [] for method in methods[::-1] if "/Delete" in method.path[1:]}
        for method, (number, message) in product(sorted(methods, key=waiting.__contains__), enumerate(self._known)):
            if isinstance(message, method.request_type):
                yield f"known {number}", method, [message]
        drawable = [method for method in methods if issubclass(method.request_type, betterproto.Message)]
        order = self._random.sample(drawable * examples, len(drawable) * examples)
        for stage in range(20 if self._known else 5):  # the further rounds are for methods that are not `done`
            yield from (("drawn 3", method, late) for method in waiting if stage == 4 for late in waiting[method])
            for method in (method for method in order[stage % 5 :: 5] if stage < 5 or method not in done):
                self._method = method
                self._is_plain = self._random.random() < 0.9 - stage % 5 / 6  # first reach the work, then strain it
                self._density = self._random.choice([0, 0.5, 1]) if self._is_plain else 0.8
                count = self._random.randint(1, 4) if method.client_streaming else 1
                depth = 4 if self._is_plain else self._random.choice([0, 4, 4])  # 0 draws from `protos`
                requests = [self._message(method.request_type, depth) for _ in range(count)]
                is_known = any(value in self.known_values for _, value in names_in(requests))
                if self._known and method in waiting and stage < (4 if is_known else 2):
                    waiting[method].append(requests)
                else:
                    yield f"drawn {stage}", method, requests
        yield from (("empty", method, [self._empty(method.request_type)]) for method in drawable if examples)

    def vary(self, call: Call) -> Iterator[list[Any]]:
        """Yield a call's requests with one change each, outer fields first. Of a stream, only the ends change."""
        self._method, self._is_plain = call.method, True
        self._replied = {word: value for word, value, _ in walk(call.replies)}
        for depth, index in product(range(4), {0, len(call.requests) - 1} if call.requests else ()):
            for _, request in self._changes(call.requests[index], depth):
                yield [*call.requests[:index], request, *call.requests[index + 1 :]]

    def _changes(self, message: Any, depth: int) -> Iterator[tuple[str, Any]]:
        """Yield the path of each field that is `depth` levels down, with copies of the message that differ there."""
        plans = _plans(cls := type(message))
        masks: list[Any] = [plan for plan in plans if origin_of(plan.cls) is _MASK and plan.label not in _MANY]
        paths = dict.fromkeys(self._mask_paths(cls) if masks else ())
        for plan in self._random.sample(plans, len(plans)):
            rivals = {other.name: None for other in plans if plan.oneof and other.oneof == plan.oneof}
            for inner, value in self._field_changes(plan, fields_of(message).get(plan.name), depth):
                path = f".{plan.proto_name}{inner}"
                fields = fields_of(message) | rivals | {plan.name: value}
                yield path, build(cls, **fields)
                for mask, masked in product(masks, paths):  # an update ignores a field that its mask leaves out
                    if f".{masked}." in f"{path}.":
                        yield path, build(cls, **fields | {mask.name: mask.cls(paths=[masked])})
        for mask, masked in product(masks, [*paths, "*", "'"] if depth == 0 else ()):
            yield "", build(cls, **fields_of(message) | {mask.name: mask.cls(paths=[masked])})

    def _field_changes(self, plan: FieldPlan, old: Any, depth: int) -> Iterator[tuple[str, Any]]:
        """Yield a path within a field, and a new value of the field. In a list or a map, the first item changes."""
        if depth == 0 and old is not None and not plan.required:
            yield "", None
        old = self._field(plan, 2) if old is None else old
        key = next(iter(old)) if plan.key else 0
        item = old[key] if plan.label in _MANY else old
        harmful = [self._empty(plan.cls)] if plan.kind == "message" else self._extremes(plan.wrapped or plan.kind, plan)
        for path, value in self._changes(item, depth - 1) if depth else product([""], harmful[-16:]):
            yield path, old | {key: value} if plan.key else [value, *old[1:]] if plan.label in _MANY else value
        if plan.key and depth == 0:
            yield from (("", old | {other: item}) for other in self._extremes(plan.key, plan))

    def _extremes(self, kind: str, plan: Any) -> list[Any]:
        if kind == "enum":
            return [*plan.cls][::-1] + ([] if plan.closed else [plan.cls.try_value(99)])
        if kind in ("timestamp", "duration"):
            spans = [timedelta(seconds=seconds) for seconds in (-1, 0, 1, 60, 86_400, 10**9)]
            return spans if kind == "duration" else [datetime(2020, 2, 29, tzinfo=UTC) + span for span in spans]
        word = word_of(plan.name)  # a page of size 1 has a token in its reply, which leads to the next page
        busiest = dict(Counter(self._values[word]).most_common(4))  # parents with many children are among these
        useful = [1, self._replied.get(word), *self._issued[word].get("known", [])[:2], *busiest]
        values = ([] if "/Delete" in self._method.path[1:] else useful) + _HARMFUL[type(SCALARS[kind].default)]
        return list(dict.fromkeys(_fitting(kind, values)))

    def _mask_paths(self, cls: Any, *, nested: bool = True) -> list[str]:
        """Return the paths for a mask in `cls`: the fields of its sub-messages, of the reply, and of listed items."""
        holders = [*_plans(cls), *(plan for plan in _plans(self._method.reply_type) if plan.label in _MANY)]
        plans = [*(plan for holder in holders for plan in _plans(holder.cls)), *_plans(self._method.reply_type)]
        pairs = [(plan, inner) for plan in plans if nested and plan.label not in _MANY for inner in _plans(plan.cls)]
        return [plan.proto_name for plan in plans] + [f"{plan.proto_name}.{inner.proto_name}" for plan, inner in pairs]

    def _empty(self, cls: Any) -> Any:
        """Return a message with only the fields that proto2 requires."""
        fields = plan_of(cls).fields if issubclass(cls, betterproto.Message) else ()
        return cls(**{plan.name: self._single(plan, 1) for plan in fields if plan.required})

    def _message(self, cls: Any, depth: int) -> Any:
        if depth == 0 or not (fields := _plans(cls)):
            return self._sampler.draw(cls) or self._empty(cls)
        chosen = {plan.oneof or plan.number: plan for plan in self._random.sample(fields, len(fields))}
        values = {}
        for plan in chosen.values():
            # Sub-messages get rarer with each level, or a wide schema would give huge requests.
            chance = min(0.85, (depth - 1) ** 2 / 2 / len(chosen)) if plan.kind == "message" else self._density
            is_key = self._is_plain and plan.kind != "message" and word_of(plan.name) in ("name", "id")
            if plan.required or is_key or self._random.random() < chance:
                values[plan.name] = value = self._field(plan, depth)
                if origin_of(type(value)) is _MASK and (paths := self._mask_paths(cls, nested=not self._is_plain)):
                    value.paths = list(dict.fromkeys(self._random.choices(paths, k=self._random.choice([1, 1, 2, 3]))))
        return build(cls, **values)

    def _field(self, plan: FieldPlan, depth: int) -> Any:
        if plan.label not in _MANY:
            return self._single(plan, depth)
        items = [self._single(plan, depth) for _ in range(self._random.randint(1, 3))]
        return items if plan.key is None else {self._scalar(plan.key, "key"): item for item in items}

    def _single(self, plan: FieldPlan, depth: int) -> Any:
        if plan.kind == "message":  # reuse at every level would let requests grow without end
            return (depth > 2 and self._reused(plan.cls, 0.3)) or self._message(plan.cls, depth - 1)
        if plan.kind in ("enum", "timestamp", "duration"):
            return self._random.choice(self._extremes(plan.kind, plan))
        return self._scalar(plan.wrapped or plan.kind, word_of(plan.name))

    def _scalar(self, kind: str, word: str) -> Any:
        number = self._random.randint(1, self._random.choice([5, 5, 100]))
        text = "".join(self._random.choices("abcdefgh", k=5))
        plain = {int: number, float: number / 4, bool: number % 2 == 1, str: text, bytes: text.encode()}
        edge = self._pick(_EDGES.get(cls := type(SCALARS[kind].default), []), 0 if self._is_plain else 0.6)
        return next(_fitting(kind, [self._reused(word, 0.8), edge, plain[cls]]))

    def _reused(self, key: object, chance: float) -> Any:
        """Return a known or issued value with this chance, or else perhaps a recent value, or else None."""
        pool = self._pick([*self._issued[key].values(), *self._accepted[self._method, key][-10:]], chance) or []
        # Calls shall often meet at the newest objects. But those may all be deleted.
        return self._pick(pool[-2:], 0.4) or self._pick(pool, 1) or self._pick(self._values[key][-10:], 0.35)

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
        half = 1 if "/" in str(value) else len(value) // 2  # half a resource's name may name another resource
        yield from dict.fromkeys([value[:1], value[:half], value[len(value) // 2 :], value[1:]])
    elif type(value) in (int, float):
        numbers = map(type(value), (1, 2, -1, value // 2**16, value // 10))
        yield from (number for number in numbers if len(str(number)) < len(str(value)))


def renamed(value: Any, names: dict[Any, Any], word: str = "") -> Any:
    """Return a copy of requests in which each `Name` of `names` is replaced by its value there."""
    if isinstance(value, list):
        return [renamed(item, names, word) for item in value]
    if isinstance(value, dict):
        return {key: renamed(item, names, word) for key, item in value.items()}
    if isinstance(value, betterproto.Message) and names:
        return build(type(value), **{key: renamed(item, names, word_of(key)) for key, item in fields_of(value).items()})
    return names.get((word, value), value) if type(value) in (str, bytes, int) else value


class Source:
    """The statements that repeat calls on a `channel`. `options` is the text of further arguments for each call."""

    def __init__(self, script: list[Call], options: str) -> None:
        self._imports: set[str] = set()
        self._classes: dict[str, type] = {}
        self._expressions: dict[Name, str] = {}  # a new service issues other ids, so they come from its replies
        statements = []
        for number, call in enumerate(script, 1):
            variable, index = (f"replies{number}", "") if call.method.server_streaming else (f"reply{number}", "[0]")
            lines = self._call(call, variable, options)
            if call.status != "OK" and call is not script[-1]:
                lines = [f"with {self._class(suppress)}(Exception):", *(f"    {line}" for line in lines)]
            statements += lines
            issued = {name: variable + path.removeprefix(index) for name, path in call.new.items() if path}
            self._expressions = issued | self._expressions
        self.lines = [*sorted(self._imports), *statements]

    def _call(self, call: Call, variable: str, options: str) -> list[str]:
        method = call.method
        request = self._value(call.requests if method.client_streaming else call.requests[0])
        first_replies = f"[await anext(call) for _ in range({len(call.replies)})]"
        replies = first_replies if call.is_cut else "[reply async for reply in call]"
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
            case datetime():  # the repr of a time with nanoseconds is no Python
                return f"{self._class(datetime)}.fromisoformat({datetime.isoformat(value)!r})"
            case timedelta():
                return f"{self._class(timedelta)}({value.days}, {value.seconds}, {value.microseconds})"
            case float() if not math.isfinite(value):
                return f"float('{value}')"
            case str() | bytes() | int() | float():
                return self._expressions.get((word, value), repr(value))
        fields = [f"{name}={self._value(item, word_of(name))}" for name, item in fields_of(value).items()]
        # An empty sub-message from the constructor may count as unset. Another library's message has only bytes.
        needs_bytes = not isinstance(value, betterproto.Message) or value._unknown_fields
        if needs_bytes or (word and not fields and not plan_of(type(value)).nullable):
            return f"{self._class(type(value))}.FromString({value.SerializeToString()!r})"
        return f"{self._class(type(value))}({', '.join(fields)})"
