"""Names where a step's arguments come from in the code, if that shows that they tell no steps apart.

A row records these origins. A field may have another value in a replay only if it still has the same origin. Whatever
the code does not show has no origin, and then a changed field pauses the run.
"""

from __future__ import annotations

import dis
import sys
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import lru_cache
from inspect import signature
from itertools import chain, pairwise
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from orbit_lite._actors.workflows.bytecode import instructions
from orbit_lite._actors.workflows.loop import WorkflowLoop, frames_in_code, place_in_code
from orbit_lite.fast import IS_KNOWN_PYTHON

#: Begins the origin of a local variable.
LOCAL = "local "
#: The origin of a value that is the present time, to within so many seconds, or today's date.
CLOCK, _JUST_NOW = "the clock", 2


class Caller:
    """The code that asks for a step now. instance: the actor.

    place: the calls that have led here, the innermost first. variables: those that their functions name.
    """

    def __init__(self, loop: WorkflowLoop, instance: object) -> None:
        tasks = [] if loop.task is None else [loop.task, *loop.task.ancestors()]
        self.place = tuple(chain(place_in_code(), *(task.origin for task in tasks)))
        self._loop, frames = loop, frames_in_code(tasks[1:])
        self._outlines = [_outline(code) for code, _ in self.place] if IS_KNOWN_PYTHON else []
        self._outside: dict[str, Any] = {}  # the variables that outlive the workflow's code
        self._locals = [(frame.f_code, *item) for frame in frames for item in frame.f_locals.items()]
        for frame in frames:
            for scope in (vars(type(instance)), getattr(instance, "__dict__", {}), frame.f_globals):
                self._outside |= {name: scope[name] for name in frame.f_code.co_names if name in scope}
        self.variables = self._outside | {name: value for _, name, value in self._locals}

    def origins(self, name: str, function: Any, given: dict[str, object]) -> dict[str, str]:
        """Return the origins of the given values by their paths, and under "" that of a name with one use."""
        if not self._outlines:
            return {}
        calls = self._single_calls(name, function)
        if self._loop.replay.uuid_count > 1:  # two of them may have changed places
            calls = [""] * (len(calls) + 1)
        first = max((index for index, call in enumerate(calls) if not call), default=0)
        settings = self._settings([code for code, _ in self.place[first:] if self._loop.started.get(code, 0) < 2])
        found = {path: settings[id(one)] for path, one in given.items() if id(one) in settings}
        now = time.time()
        found |= {path: CLOCK for path, one in given.items() if _is_now(one, now)}
        return found | {"": " ".join(calls)} if all(calls) else found

    def _single_calls(self, name: str, function: Any) -> list[str]:
        """Return a name for each call in `place`; "" if a loop, a second mention or another task may repeat it."""
        texts = {text for outline in self._outlines for text in outline.mentions}
        used = {name}
        if name not in texts:  # a constant, or f"pay {id}"
            used = {f"{key}()" for key, one in self.variables.items() if issubclass(type(one), str) and one == name}
            used |= {text for text in texts if text and name.startswith(text)}
        work = getattr(function, "__func__", function)
        for key, one in self.variables.items():
            if type(one) is FunctionType and one is not work and name in one.__code__.co_consts:
                used.add(f"{key}()")
        calls, is_found = [], False
        for (code, offset), outline in zip(self.place, self._outlines, strict=True):
            count = sum(outline.mentions[one] for one in used)
            if max(self._loop.started.get(code, 0), count) > 1 or any(offset in one for one in outline.loops):
                calls.append("")
            else:  # a call through an alias is known again only in unchanged code
                calls.append(code.co_name if count else f"{code.co_name} {offset} {[*outline.mentions.items()]}")
            if is_found := is_found or count > 0:  # each call of this function uses the name
                used.add(f"{code.co_name}()")
        return calls if is_found else ["", *calls[1:]]

    def _settings(self, single: list[CodeType]) -> dict[int, str]:
        """Return by id the names of the objects that every round sees alike. single: functions that are called once."""
        stored = {name for outline in self._outlines for name in outline.stores}
        named = {name: one for name, one in self._outside.items() if name not in stored}
        changing = set()
        for code, name, one in self._locals:
            if (stores := _outline(code).stores[name]) > 1:
                changing.add(id(one))
            elif stores and code in single:
                named[LOCAL + name] = one
            elif name not in stored and code is self.place[-1][0] and name in code.co_freevars:
                named[name] = one
        for name, one in list(named.items()):
            with suppress(AttributeError):  # as in `@cache def settings():`
                if type(one) is type(_outline) and one.cache_info().currsize and not signature(one).parameters:
                    named[name] = one()
        attributes = {name for code, _ in self.place for name in code.co_names} - stored
        for name, one in [item for item in named.items() if id(item[1]) not in changing]:
            with suppress(Exception):  # it has no attributes, or is a proxy that refuses
                own = object.__getattribute__(one, "__dict__")
                named |= {f"{name}.{key}": own[key] for key in attributes & own.keys()}
        ranked = sorted(named, key=lambda name: (not name.startswith(LOCAL), name))
        return {id(named[name]): name for name in ranked if id(named[name]) not in changing}


def _is_now(value: object, now: float) -> bool:
    with suppress(ValueError, OverflowError, OSError):
        if type(value) is str and value[4:5] == "-":
            value = (datetime if ":" in value else date).fromisoformat(value)
        if type(value) is date:
            return value in (datetime.fromtimestamp(now, zone).date() for zone in (None, UTC))
        seconds = value.timestamp() if type(value) is datetime else value
        return isinstance(seconds, int | float) and abs(seconds - now) < _JUST_NOW
    return False


def is_only_use(step: str, function: str, code: CodeType, offset: int) -> bool:
    """Return whether code has a step's name once, in the call at this offset, and cannot give that two functions."""
    if not IS_KNOWN_PYTHON:
        return False
    mentions, _, loops, loads = _outline(code)
    texts = [step] if step in mentions else [text for text in mentions if text and step.startswith(text)]
    starts, count = [at for text, at in loads if text in texts], sum(mentions[text] for text in texts)
    if not texts:  # a variable has the name, so each step with a variable for its name may use it
        calls = [(at, name) for (text, at), name in pairwise(loads) if text == "step()" and name[0].endswith("()")]
        count = len(starts := [name[1] for at, name in calls if "FAST" not in dis.opname[code.co_code[at]]])
    start = max((at for at in starts if at < offset), default=offset)
    names = [text.removesuffix("()") for text, at in loads if start < at < offset]
    if function not in names:  # a variable has it
        given = {*code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]} - {"self"}
        if not names or names[0] in given or any(offset in loop for loop in loops):
            return False
    return count == 1


class _Outline(NamedTuple):
    """mentions: at how many places code has each text and each "name()". stores: one in a loop counts twice."""

    mentions: Counter[str]
    stores: Counter[str]
    loops: list[range]
    loads: list[tuple[str, int]]  # each mention, with its offset


@lru_cache(1024)
def _outline(code: CodeType) -> _Outline:
    loads: list[tuple[str, int, object]] = []
    stores, loops, lines, line, last, before = [], [], {}, 0, "", 0
    cold = end = len(code.co_code)  # from 3.12 on, handlers come last, and jump back also where there is no loop
    for one in instructions(code):
        line = lines[one.offset] = (one.positions and one.positions[0]) or line
        if sys.version_info >= (3, 12) and one.opname in ("CLEANUP_THROW", "PUSH_EXC_INFO"):
            cold = min(cold, one.offset)
        texts = [text for text in (one.argval if type(one.argval) is tuple else [one.argval]) if type(text) is str]
        count = one.opname.count("STORE")  # from 3.13 on, one instruction may store one name, and load another
        stores += [(text, one.offset) for text in texts[:count]]
        if "LOAD" in one.opname:
            loads += [(text + "()" * (one.opname != "LOAD_CONST"), one.offset, one.positions) for text in texts[count:]]
            if type(one.argval) is CodeType and one.argval.co_name == "<lambda>":
                loads.append(("<lambda>()", one.offset, one.positions))
        elif "JUMP" in one.opname and last not in ("RESUME", "CLEANUP_THROW") and one.argval < one.offset:
            loops += [range(one.argval, one.offset)] * (one.offset < cold or lines[one.argval] <= max(line, before))
        last, before = (last, before) if one.opname == "EXTENDED_ARG" else (one.opname, line)
    loops = loops and [*loops, range(cold, end)]
    stores += [store for store in stores if any(store[1] in loop for loop in loops)]
    inner = [_outline(one).mentions for one in code.co_consts if type(one) is CodeType and one.co_name[0] == "<"]
    mentions = Counter({(text, place): text for text, _, place in loads}.values())  # a `finally` block has copies
    return _Outline(sum(inner, mentions), Counter(name for name, _ in stores), loops, [load[:2] for load in loads])
