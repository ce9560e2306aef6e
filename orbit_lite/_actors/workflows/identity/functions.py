"""Describes the function of a step, so that a renamed or replaced one is not confused with another step's."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterator
from functools import lru_cache
from hashlib import sha256
from types import CodeType
from typing import Any

from orbit_lite._actors.workflows.identity.origins import is_only_use

#: The code and the instruction that ask for a step.
CallSite = tuple[CodeType, int]


def name_of(function: Any) -> str:
    """Return a function's name, or what a lambda says."""
    name = getattr(function, "__name__", "")
    return _body(inspect.unwrap(function).__code__) if name == "<lambda>" else name


def signs_of(step: str, function: Any, actor_type: str, site: CallSite) -> str:
    """Return `StepRow.function`. actor_type: that of a called actor, whose code is elsewhere."""
    if hasattr(function, "__wrapped__"):
        function = inspect.unwrap(function)
    code = None if actor_type else getattr(function, "__code__", None)
    return _signs(step, getattr(function, "__name__", ""), actor_type, code, site)


@lru_cache(1024)
def _signs(step: str, name: str, actor_type: str, code: object, call: CallSite) -> str:
    signs = [f"name {actor_type}.{name}"] * (name != "<lambda>") + ([_body(code)] if type(code) is CodeType else [])
    signs += [f"in {call[0].co_name}"] * is_only_use(step, name, *call)
    return " ".join(sha256(sign.encode()).hexdigest()[:6] for sign in signs)


@lru_cache(1024)
def _body(code: CodeType) -> str:
    return ascii(sorted({*code.co_freevars, *_words(code)}))


def _words(part: object) -> Iterator[str]:
    """Yield the names and constants in code, which differ less between Pythons than its instructions."""
    if isinstance(part, CodeType):
        pairs = zip(part.co_code[::2], part.co_code[1::2], strict=True)
        small = [number for operation, number in pairs if dis.opname[operation] == "LOAD_SMALL_INT"]
        part = (*part.co_names, *part.co_consts, *small)
    if isinstance(part, tuple | frozenset):
        for item in part:
            yield from _words(item)
    elif part is not None and "<locals>" not in str(part):
        yield str(part)
