"""Checks what nodes and witnesses promise each other, from their messages and the log.

The rules of the leases back each other up. One that is broken seldom lets an actor run twice, but shows here at once.
"""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite.directory.replicated._leases import Answer, Renew, Testify, is_expiry, is_suspected, length_of
from orbit_lite.directory.replicated.commands import Register
from orbit_lite.testing.simulation._leases.node import GRACE, Node
from orbit_lite.testing.simulation.world import World

__all__ = ["Promises"]

#: Seconds of rounding errors.
_ROUNDING = 1e-6


class Promises:
    """fail: gets a broken rule and the details."""

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world = world
        self._fail = fail
        self._entries: dict[str, Register | None] = {}  # the latest committed one of each node
        self._supported: dict[tuple[str, str, int], float] = {}  # by witness, node and incarnation
        self._testified: dict[tuple[str, str, int], int] = {}  # the suspicion's revision

    def answered(self, witness: Node, request: Renew | Testify, answer: Answer) -> None:
        """Check a witness's answer."""
        if answer.silence is None:
            return
        name, now = request.node_id.key, self._world.now
        life, entry = (witness.name, name, request.incarnation), self._entries.get(name)
        if isinstance(request, Testify):
            self._testified[life] = request.revision
            if life in self._supported and answer.silence > (silence := now - self._supported[life]) + _ROUNDING:
                self._fail(
                    "testimony", f"{witness.name} supported {name} {silence:.2f} s ago, not {answer.silence:.2f}"
                )
            return
        self._supported[life] = now
        if entry and (entry.incarnation, entry.revision) == (request.incarnation, self._testified.get(life)):
            self._fail("testimony", f"{witness.name} supports {name} after it has testified")

    def committed(self, node: Node, entry: Register | None) -> None:
        """Check an entry about the node, when the first replica applies it. None: the directory forgets the node."""
        before, self._entries[node.name] = self._entries.get(node.name), entry
        if entry is not None and before is not None and is_expiry(entry) and not is_suspected(before):
            self._fail("verdict", f"{node.name} expires, although it has registered again")
        left = (node.lease_ends + GRACE - node.loop.time()) / node.loop.rate
        if not node.loop.is_alive:
            return
        if left > _ROUNDING and (entry is None or is_expiry(entry)):
            self._fail("verdict", f"{node.name} expires, although it counts on {left:.2f} s more")
        for each in (before, entry):
            if each is not None and left > length_of(each) + _ROUNDING:
                self._fail("length", f"{node.name} counts on {left:.2f} s, and has registered {length_of(each):g} s")
