"""Detects habits from `dict` and `list` that go wrong with durable collections, such as a read without `await`.

A read may stay without `await` if the code calls `close()` on it, or assigns it to a variable that it uses only with
`await`. Without the source, that cannot be told from a mistake, so the node only warns.
"""

from __future__ import annotations

import ast
import gc
import inspect
import logging
import sys
from collections import defaultdict
from dataclasses import dataclass
from textwrap import dedent
from types import CodeType
from weakref import ref

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.tracking import HAS_COUNTS

_log = logging.getLogger("orbit_lite.actors")

#: How many objects an attribute returns between two searches for those that are gone.
_PRUNED_EVERY = 1_024
#: The items of a list that PyPy still allocates in its nursery, and how many such lists fill any nursery.
_FILLER_ITEMS = 4_096
_MOST_FILLERS = 8_192


@dataclass(slots=True)
class Writes:
    """A node in a linked list that logs one task's writes to a durable dict.

    Code that iterates over the dict reads this log, to detect that the loop's body has added a key which the iteration
    would reach later. Each iterator refers only to the oldest node that it has not read yet, so older nodes are freed.

    Attributes:
        before: the keys of this write, each with its entry in the write buffer before the write. The last node is a
            placeholder for the next write, so its dict is empty.
        next: the node of the following write.
    """

    before: dict[bytes, object]
    next: Writes | None = None


class Usage:
    """Records how one turn has used the actor's collections, so that `check` can report mistakes.

    An instance that no node hosts has one `Usage` for all its calls. Collections are identified by their names.
    """

    __slots__ = ("_count", "assignments", "loops", "returned", "swapped", "unawaited")

    def __init__(self) -> None:
        #: The reads that have not begun, each with its collection, its form, and the code and line that made it.
        self.unawaited: dict[object, tuple[ref[object], str, str, CodeType, int]] = {}
        self.assignments: dict[str, int] = {}
        self._count = 0
        #: What each attribute has returned, and what it had returned in order to be swapped.
        self.returned: dict[str, dict[int, ref[object]]] = defaultdict(dict)
        self.swapped: list[tuple[str, ref[object]]] = []
        #: The last link, by space and by the id of a task that has begun a loop over it.
        self.loops: dict[tuple[str, int], Writes] = {}

    def note_returned(self, name: str, collection: object) -> None:
        """Record that the attribute `name` has returned this object, which a variable may now hold."""
        if HAS_COUNTS:
            self.returned[name][id(collection)] = ref(collection)  # the next object reuses the id of one that is gone
            return
        self._count += 1
        self.returned[name][self._count] = ref(collection)
        if not self._count % _PRUNED_EVERY:
            self.returned[name] = {key: each for key, each in self.returned[name].items() if each() is not None}

    def check(self, *, has_returned: bool) -> None:
        """Raise Misuse if the turn has made one of two mistakes with the actor's durable collections.

        The first is a read whose awaitable was discarded without `await`. The second is a swap such as `batch,
        self.items = self.items, []`: a variable still refers to a collection whose contents were replaced.
        """
        swapped = [(name, one) for name, one in self.swapped if has_returned or not getattr(one(), "_is_used", True)]
        watched = [collection for _, collection in swapped]  # a reference cycle may keep a collection in memory
        if not HAS_COUNTS:
            watched += [read for read, *_ in self.unawaited.values()]
        if not HAS_COUNTS and any(each() is not None for each in watched):
            _collect_young()
        if any(each() is not None for each in watched):
            gc.collect()
        for read, name, form, code, line in self.unawaited.values():
            if read() is None and _is_forgotten(name, code, line):
                text = form.format(f"self.{name}")
                raise Misuse(f"`{text}` was never awaited: write `await {text}`")
        for name, collection in swapped:
            if collection() is not None:
                raise Misuse(swap_problem(name))


class _Canary:
    """An object whose end shows that young objects have been collected."""

    filler: object = None


def _collect_young() -> None:
    """On PyPy, free the unused objects that were created recently. That costs far less than a full collection.

    PyPy has no function for that, but does it whenever its nursery is full.
    """
    canary = ref(_Canary())
    for _ in range(_MOST_FILLERS if sys.implementation.name == "pypy" else 0):
        if canary() is None:
            break
        _holder.filler = [None] * _FILLER_ITEMS  # the JIT would not allocate a list that nothing keeps


_holder = _Canary()


@lru_cache(256)
def _is_forgotten(name: str, code: CodeType, line: int) -> bool:
    """Return whether a read of a collection that was never awaited is a programming mistake, by reading its source.

    It is no mistake if the line assigns the read to a local variable that the function uses only in `await`
    expressions. If the source is not available, log a warning and return False.
    """
    try:
        lines, first = inspect.getsourcelines(code)
        nodes = [*ast.walk(ast.parse(dedent("".join(lines))))]
    except OSError:
        _log.warning("a read of `self.%s` in %s, line %d, was never awaited", name, code.co_qualname, line)
        return False
    except SyntaxError:
        return True
    match [node for node in nodes if isinstance(node, ast.stmt) and node.lineno == line - first + 1]:
        case [ast.Assign([ast.Name(variable)], ast.Call(ast.Attribute(source)) | ast.Subscript(source)) as whole]:
            uses = {one for one in nodes if isinstance(one, ast.Name) and one.id == variable} - {*whole.targets}
            is_read = ast.unparse(source) == f"self.{name}" and ast.unparse(whole).count(f"self.{name}") == 1
            awaited = {one.value for one in nodes if isinstance(one, ast.Await)}
            return not (is_read and set() < uses <= awaited)
    return True


def swap_problem(name: str) -> str:
    """Return the error message that says what to write instead of `batch, self.name = self.name, []`."""
    return (
        f"assigning to `self.{name}` deletes its items, also for a variable that got `self.{name}` before. Read them "
        f"first: `batch = await self.{name}[:]` for a list, or `batch = dict(await self.{name}.items())` for a dict"
    )
