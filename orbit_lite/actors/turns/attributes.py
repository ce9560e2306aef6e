"""Finds the values of collections that a method can change without reading them: those in its actor's attributes."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Sequence
from contextvars import Context
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, ModuleType

from orbit_lite.actors.turns.tracking import Tracked, parts_of
from orbit_lite.actors.values.snapshot import IMMUTABLE

#: What these refer to belongs to a task, or to the whole program.
_ENDS = (
    *(asyncio.Future, asyncio.Handle, asyncio.AbstractEventLoop, Context, CoroutineType, AsyncGeneratorType, FrameType),
    *(type, ModuleType, FunctionType, *IMMUTABLE),
)


def in_attributes(instance: object, values: Sequence[Tracked]) -> set[Tracked]:
    """Return those of `values` that share a mutable part with the attributes of an actor, at any depth."""
    reached = {id(instance): instance}
    waiting = gc.get_referents(instance) if values else []
    for part in waiting:
        cls = type(part)  # a lazy proxy would run code for `isinstance`
        if id(part) not in reached and not issubclass(cls, _ENDS) and not str(cls.__module__).startswith("orbit_lite."):
            reached[id(part)] = part
            waiting += gc.get_referents(part)
    return {tracked for tracked in values if not reached.keys().isdisjoint(parts_of(tracked.value))}
