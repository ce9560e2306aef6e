"""Warns of steps that differ only in opaque objects whose class defines its own hash.

Such steps find their rows by order. An object with its own hash is a value, as a URL is, and a set of values may have
another order in the next process.
"""

from __future__ import annotations

import logging
from collections.abc import Hashable, Sequence
from weakref import WeakSet

from orbit_lite.actors.values.methods import Method
from orbit_lite.errors import quote

_log = logging.getLogger("orbit_lite.actors")

#: The functions of the workflows that have had their warning.
_warned: WeakSet[object] = WeakSet()


class Twins:
    """Warns, once per workflow, of steps that a replay cannot tell apart although their arguments differ.

    Such steps differ only in hashable objects whose contents the library cannot read, such as URL objects. A replay
    matches them with their saved rows by order alone. If the objects come from a set, that order may be different in
    the next process.
    """

    def __init__(self, workflow: Method) -> None:
        self._workflow = workflow
        #: By name and digests, the objects of the first step.
        self._first: dict[tuple[str, Hashable], list[object]] = {}

    def note(self, name: str, digests: Hashable, opaque: Sequence[object]) -> None:
        """Log a warning if an earlier step had the same name and digests, but other hashable objects in its arguments.

        Args:
            opaque: the step's objects that the digests do not cover. They are compared by identity, since their `==`
                may do I/O.
        """
        if self._workflow.function in _warned:
            return
        values = [value for value in opaque if _has_own_hash(type(value))]
        if not values:
            return
        for value, first in zip(values, self._first.setdefault((name, digests), values), strict=False):
            if value is not first:
                self._warn(name, type(value))
                return

    def _warn(self, name: str, cls: type) -> None:
        _warned.add(self._workflow.function)
        _log.warning(
            "%s: the steps %r differ only in opaque objects of the class %s, so a replay tells them apart by their "
            "order. If that order comes from a set, they swap their results after a restart: pass a plain value such "
            "as `str(…)`, or put it into the step's name",
            self._workflow.label,
            quote(name),
            cls.__qualname__,
        )


def _has_own_hash(cls: type) -> bool:
    owner = next(base for base in cls.__mro__ if "__hash__" in vars(base))
    return owner is not object and vars(owner)["__hash__"] is not None
