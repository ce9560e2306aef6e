"""Says which changes must be saved and which must not, from what the programs saw. It knows nothing of the nodes.

Each change has a number of its own, and belongs to a unit: changes that count together or not at all. A unit is one run
of a method, of a transaction's function, or of a stream from one `yield` to the next.
"""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterable, Iterator
from dataclasses import dataclass, field


@dataclass(eq=False, slots=True)
class Unit:
    """A group of changes that take effect together or not at all, such as those of one execution of a method.

    Attributes:
        parent: the unit of the enclosing transaction's function, or None.
        veto: why the unit must not take effect, or "" if it may.
        is_confirmed: whether a caller has received the unit's result. The unit must then take effect, unless it has a
            parent that does not.
        seen: the numbers of the changes that this unit's code has seen in the results of its actor calls. If the unit
            takes effect, these changes must be saved.
        claims: maps an actor call or a transaction to the execution of it that has produced this unit. Retries can
            execute the same call or transaction several times, but only one execution may take effect. So two units
            with different values for one key must not both take effect.
    """

    number: int
    name: str
    parent: Unit | None = None
    veto: str = ""
    is_confirmed: bool = False
    seen: set[int] = field(default_factory=set)
    claims: dict[Hashable, object] = field(default_factory=dict)

    def chain(self) -> Iterator[Unit]:
        """Yield this unit, then its parent, and so on."""
        unit: Unit | None = self
        while unit is not None:
            yield unit
            unit = unit.parent

    def forbid(self, reason: str) -> None:
        """Record that this unit's changes must not take effect. If a reason was recorded before, keep that reason."""
        self.veto = self.veto or reason

    def objection(self) -> str:
        """Return why these changes, or those of an enclosing transaction, must not take effect; "" if they may."""
        return next((f"{unit} must not count: {unit.veto}" for unit in self.chain() if unit.veto), "")

    def __str__(self) -> str:
        return f"{self.name} #{self.number}"


@dataclass(eq=False, slots=True)
class Change:
    """A change of an actor's state, or a scheduled call, with the rules for when it must or may be saved.

    The rules refer to units. A `Unit` is a group of changes that take effect together or not at all.

    Attributes:
        must: a list of units. If any of them takes effect, the change must be saved.
        may: a list of units. If none of them takes effect, the change must not be saved.
        may_be_gone: whether a later change may erase this change before it is saved.
    """

    number: int
    must: list[Unit]
    may: list[Unit]
    may_be_gone: bool = False


def broken_rules(units: Iterable[Unit], changes: Iterable[Change], saved: Container[int]) -> Iterator[tuple[str, str]]:
    """Check that the right changes were saved, and yield the name and details of each rule that is broken.

    Call this only after all random programs have ended.

    Args:
        units: all groups of changes that take effect together. A parent must come before its children.
        saved: the numbers of the changes that are in the committed log.
    """
    proven: set[Unit] = set()
    for change in changes:
        if change.number in saved:
            possible = [unit for unit in change.may if not unit.objection()]
            if not possible:
                reason = change.may[0].objection() if change.may else "a read-only method made it"
                yield "rollback", f"change #{change.number} is saved, but {reason}"
            elif len(possible) == 1:
                proven.update(possible[0].chain())
    counting: set[Unit] = set()
    holders: dict[Hashable, Unit] = {}
    for unit in units:
        if unit in proven or (unit.is_confirmed and (unit.parent is None or unit.parent in counting)):
            counting.add(unit)
            if objection := unit.objection():
                yield "rollback", f"{unit} was reported as done, but {objection}"
            if lost := [number for number in sorted(unit.seen) if number not in saved]:
                yield "visibility", f"{unit} has committed, and had seen change #{lost[0]}, which is not saved"
            for claim, run in unit.claims.items():
                if (unit in proven or isinstance(claim, str)) and holders.setdefault(claim, unit).claims[
                    claim
                ] is not run:
                    yield "once", f"both {holders[claim]} and {unit} have counted"
    for change in changes:
        is_missing = change.number not in saved and not change.may_be_gone
        if is_missing and (owners := [unit for unit in change.must if unit in counting]):
            yield "completeness", f"{owners[0]} has counted, but its change #{change.number} is not saved"
