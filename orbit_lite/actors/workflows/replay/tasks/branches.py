"""Gives the tasks and futures of a workflow names that are the same in every replay, and on every Python.

Each Python runs tasks in an order of its own, and `asyncio.wait_for` starts a task only on Python 3.11. So a name
depends only on where the code has created the task. Rows save the names and labels of branches, so both must stay the
same in every release.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from hashlib import sha256
from itertools import accumulate, islice
from types import CoroutineType
from typing import Any, Final
from uuid import UUID

from orbit_lite._base.new_types import DICTS
from orbit_lite._base.runtime.internals import gathered_by
from orbit_lite.actors.workflows.replay.identity.objects import layout_of

# A label covers only the beginning of a task's arguments, since each of many tasks may get one large value.

#: Levels of collections and records that a label covers.
_MAX_DEPTH: Final = 2
#: Items of a collection, or fields of a record, that it covers.
_MAX_PARTS: Final = 16
#: Characters of a text that it covers.
_MAX_TEXT: Final = 512


@dataclass(eq=False, slots=True)
class Branch:
    """Identifies one asyncio task of a workflow, in a way that is the same in every replay.

    It also counts the child tasks, futures and requests that the task has created. The extra task that
    `asyncio.wait_for` starts on Python 3.11 shares the branch of its caller.
    """

    #: Its parent's name, and its number among the parent's children, as in "0 2 1".
    name: str = "0"
    #: The position of the last step or signal that it has awaited, or that its parent had before it began.
    anchor: int = 0
    #: By the name of a patch: the place in the code that decides the patch, and the last answer of `patched`.
    patches: dict[str, tuple[object, bool]] = field(default_factory=dict)
    #: How many tasks it has created.
    children: int = 0
    #: How many futures it has created.
    futures: int = 0
    #: How many requests it has made.
    requests: int = 0
    #: A digest of the arguments of the task's coroutine and of its ancestors' coroutines. It identifies the task even
    #: if changed code gives the task another name.
    label: str = ""

    def fork(self, coro: object) -> Branch:
        """Return the branch for a new child task that runs `coro`."""
        self.children += 1
        label = self.label
        if type(coro) is CoroutineType:
            label = sha256(ascii([label, _summary(coro, _MAX_DEPTH)]).encode()).hexdigest()[:8]
        return Branch(f"{self.name} {self.children}", self.anchor, dict(self.patches), label=label)


def _summary(value: Any, depth: int) -> object:
    """Reduce a value to a small nested list of the strings and numbers in it, for the digest that identifies a task.

    For a coroutine, its name and its arguments are used. Long strings, long collections and deep nesting are cut off.
    """
    cls = type(value)  # `isinstance` would ask the object, which may be a lazy proxy
    if issubclass(cls, str):
        return value[:_MAX_TEXT]
    if issubclass(cls, int | UUID | Enum | date):
        return value
    parts: Iterable[object] = ()
    if type(value) is CoroutineType and value.cr_frame is not None:
        code = value.cr_code
        if code is asyncio.wait_for.__code__:
            depth += 1
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        parts = (code.co_name, *map(value.cr_frame.f_locals.get, names))
    elif issubclass(cls, DICTS):
        parts = value.values()
    elif issubclass(cls, list | tuple):
        parts = value
    else:
        layout = layout_of(value)
        if layout is not None:
            attributes = layout.attributes_of(value)
            parts = attributes.values() if layout.has_dict else map(attributes.get, cls.__slots__)
    return [_summary(part, depth - 1) for part in islice(parts, _MAX_PARTS if depth else 0)]


def lineage(branch: str) -> list[str]:
    """Return the names of a task's ancestors, from the workflow's main task down, followed by the task's own name.

    For example, the name "0 2 1" gives ["0", "0 2", "0 2 1"].
    """
    return list(accumulate(branch.split(), "{} {}".format))


def is_nested(branch: str, other: str) -> bool:
    """Return whether one of two workflow tasks is a descendant of the other. Each is given by its `Branch.name`."""
    return branch.startswith(f"{other} ") or other.startswith(f"{branch} ")


class Future(asyncio.Future[Any]):
    """A future that a workflow's code has created, with a sort key that is the same in every replay."""

    #: The sort key in an `InOrder` set, as numbers with spaces between them.
    place: str


class InOrder(set[Any]):
    """A set that `asyncio.wait` returns. It yields its tasks in the order in which the code has created them."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_rank))

    def pop(self) -> Any:
        """Remove and return the future that was created first."""
        first = min(super().__iter__(), key=_rank, default=None)
        self.remove(first)  # in an empty set, this raises KeyError
        return first


def _rank(future: object) -> list[int]:
    """Return the key that sorts tasks, futures and results of `gather` in the order of their creation."""
    rank = [int(number) for number in getattr(future, "place", "").split()]
    if rank:
        return rank
    for child in gathered_by(future):
        rank += _rank(child)
        rank.append(-1)
    return rank
