"""Remember the calls of a check: which values requests can reuse, and which earlier calls a call needs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import betterproto

from orbit_lite.codec.plan import field_states, is_sent, plan_of
from orbit_lite.rpc.method import Method

#: A value that may name something in the service's state: the last word of its field's name, and the value.
Name = tuple[str, object]
#: The words of fields whose integers are likely to be ids.
_SERIALS = ("id", "key", "number")


@dataclass(eq=False)
class Call:
    """A call, and what came of it."""

    number: int  # its index in the history
    method: Method
    requests: list[Any]
    replies: list[Any] = field(default_factory=list)
    status: str = "no answer"
    is_cut: bool = False  # the check has left before the call ended
    fault: str = ""  # the same text for all calls that meet one bug
    detail: str = ""  # the exception's text
    issued: dict[Name, str] = field(default_factory=dict)  # names in the replies → their paths, such as `[0].id`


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


def _names_in(messages: list[Any]) -> dict[Name, str]:
    return {(word, value): path for word, value, path in walk(messages) if type(value) in (str, bytes, int) and value}


class History:
    """The calls of a check, and the values in the calls that were answered OK."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        #: The values of each field, by its word (or the class of a message), and then by where they were seen.
        self.values: defaultdict[object, dict[object, list[Any]]] = defaultdict(dict)
        #: By word, the last text or id that a reply has introduced, and its method.
        self.newest: dict[str, tuple[object, Method]] = {}
        #: For each name, the call in which it first occurred, and then the calls that sent it.
        self._users: dict[Name, list[Call]] = {}

    def learn(self, call: Call) -> None:
        """Take the values of a call that was answered OK."""
        sent = _names_in(call.requests)
        call.issued = {name: path for name, path in _names_in(call.replies).items() if name not in sent}
        for side, messages in enumerate((call.requests, call.replies)):
            for word, value, _ in walk(messages):
                key = type(value) if isinstance(value, betterproto.Message) else word
                self.values[key].setdefault((call.method.path, side), []).append(value)
        for name in sent:
            # Two requests often have the same amount by chance.
            if name in self._users or not isinstance(name[1], int) or name[0] in _SERIALS:
                self._users.setdefault(name, []).append(call)
        for name in call.issued:
            users = self._users.setdefault(name, [])
            if not users or (isinstance(name[1], int) and all(user.method != call.method for user in users)):
                users.append(call)  # a request may have guessed a serial number before it was issued
                if not isinstance(name[1], int) or name[0] in _SERIALS:
                    self.newest[name[0]] = name[1], call.method

    def script(self, last: Call) -> list[Call]:
        """Return the calls that share a name with a call, those that introduced their names, and the call itself."""
        needed = {call for name in _names_in(last.requests) for call in self._users_before(last, name)}
        waiting = list(needed)
        while waiting:
            call = waiting.pop()
            for name in _names_in(call.requests):
                for first in self._users_before(call, name)[:1]:
                    if first not in needed and (name in first.issued or first.method != call.method):
                        needed.add(first)
                        waiting.append(first)
        return [*sorted(needed, key=lambda call: call.number), last]

    def _users_before(self, call: Call, name: Name) -> list[Call]:
        return [user for user in self._users.get(name, ()) if user.number < call.number]

    def fresh_names(self, script: list[Call]) -> dict[Name, object]:
        """Return an unused value for each name that the check has made up, so that a replay meets no old state."""
        fresh: dict[Name, object] = {}
        serial = len(self.calls)
        suffixes: Any = {str: str(serial), bytes: b"%d" % serial, int: 100 * serial}
        for name in {name for call in script for name in _names_in(call.requests)}:
            if name in self._users and not any(name in user.issued for user in self._users[name]):
                stem = name[1].rstrip("0123456789") if isinstance(name[1], str) else name[1]
                fresh[name] = stem + suffixes[type(stem)]
        return fresh

    def full_script(self, last: Call) -> list[Call]:
        """Like `script`, but with all successful calls if the fault depends on a state that no name leads to."""
        script = self.script(last)
        earlier = self.calls[: last.number]
        twins = [call for call in earlier if call.method == last.method and call.requests == last.requests]
        if len(script) > 1 or all(twin.fault == last.fault for twin in twins):
            return script
        first = next(call for call in self.calls if call.fault == last.fault)
        return [*(call for call in earlier[: first.number] if call.status == "OK"), last]
