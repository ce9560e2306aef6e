"""Applies a class's upgrade functions to values that are saved outside the state or collection that declares them.

A value's stamp says which upgrades it has had. Without a stamp the value's fields decide, since a field name never gets
another meaning. The value then gets the fewest upgrades with which it fits best, and no upgrade that would overwrite a
field without reading it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any
from weakref import WeakKeyDictionary

from orbit_lite.actors.values.base import ARGUMENT, Load, Run, Trial
from orbit_lite.actors.values.changes.stamps import UNDECIDED, count_in
from orbit_lite.actors.values.fields import fields_of
from orbit_lite.actors.values.notes import parts_of
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.actors.values.record import Upgrade, upgraded
from orbit_lite.model.json import write_json

#: The upgrades of one class, by the name of the actor type or collection that declares them.
Owners = dict[str, tuple[Upgrade, ...]]

_OWNERS: WeakKeyDictionary[type, Owners] = WeakKeyDictionary()


def owners_of(cls: type) -> Owners:
    """Return the dict in which a class's upgrade functions are registered.

    Each key names an actor type or a collection, and its value lists the upgrade functions that it declares. The dict
    is shared and not copied, because an actor type may add its functions after the class's converter was built.
    """
    return _OWNERS.setdefault(cls, {})


def has_had(owners: Owners, stamp: str | None) -> bool:
    """Return whether all upgrade functions in `owners` have already been applied to a saved value.

    The answer comes from `stamp`, a text saved beside the value that records how many upgrades were applied.
    """
    return all(count_in(stamp, owner) == len(upgrades) for owner, upgrades in owners.items() if upgrades)


def objects_in(value: Any) -> dict[int, tuple[object, str]]:
    """Return a map from the `id` of each JSON object within a value to that object and its JSON text.

    Call this before an upgrade function runs, and store the result in `Run.as_saved`. A comparison with the texts later
    shows which objects the upgrade has left unchanged. That matters because the value's stamp (the record of which
    classes wrote it) is still true only for the unchanged objects.
    """
    return {id(part): (part, write_json(part)) for _, part in parts_of(value) if isinstance(part, dict)}


def upgrading(cls: type, load: Load) -> Load:
    """Wrap a class's `load` function, so that it brings saved JSON up to date before it loads the JSON.

    The wrapper runs each of the user's upgrade functions that has not yet been applied to that JSON.
    """
    owners, names = owners_of(cls), {field.name for field in fields_of(cls)}

    def load_upgraded(value: Any, run: Run) -> Any:
        if not owners or not isinstance(value, dict) or value is run.upgraded:
            return load(value, run)
        outer = run.as_saved
        stamp = run.stamp if outer is None or outer.get(id(value)) == (value, write_json(value)) else ""
        if not (lacking := _lacking(cls, owners, stamp)):
            is_input = run.use is ARGUMENT and run.stamp is None
            return load(value, run) if is_input and value.keys() <= names else load_by_fields(value, stamp, run)
        run.as_saved, run.has_generated = objects_in(value := deepcopy(value)), True
        try:
            for upgrade in lacking:
                value = upgraded(value, upgrade, names)
            return load(value, run)
        finally:
            run.as_saved = outer

    def load_by_fields(value: dict[str, Any], stamp: str | None, run: Run) -> Any:
        lists = [upgrades for upgrades in owners.values() if upgrades]
        versions = [(value, [upgrade for upgrades in lists for upgrade in upgrades])]
        if not (value.keys() <= names and run.use is ARGUMENT and not Trial.of(load, value, run).strays):
            versions += [version for upgrades in lists for version in _versions(value, upgrades, names)]
        fewest = min(len(fields.keys() - names) for fields, _ in versions)
        versions = [version for version in versions if len(version[0].keys() - names) == fewest]
        fields, skipped = min(versions, key=lambda version: Trial.of(load, version[0], run).distance)
        run.has_generated |= fields is not value
        for upgrade in skipped if run.is_saved and not has_had(owners, stamp) else ():
            with suppress(Misfit):
                if _without_changes(value, _applied(value, upgrade, names)) != value:
                    name = getattr(upgrade, "__name__", "")
                    doubt = f"has a {cls.__name__} that may or may not have had the upgrade {name}"
                    run.doubts += (f"{doubt}: {UNDECIDED}" if run.stamp == "" else doubt,)
        return Trial.of(load, fields, run).accept(run)

    return load_upgraded


def _lacking(cls: type, owners: Owners, stamp: str | None) -> Sequence[Upgrade]:
    """Return the upgrade functions that have yet to be applied to a saved value.

    The value's `stamp` records how many were applied. Raises Misfit if that is more than this program knows.
    """
    found = []
    for owner, upgrades in owners.items():
        if (done := count_in(stamp, owner)) is not None and done > len(upgrades):
            raise Misfit(
                f"has had {done} upgrades of {cls.__name__}, and this program knows {len(upgrades)}: update it"
            )
        if upgrades:
            found.append(() if done is None else upgrades[done:])
    return found[0] if found and found.count(found[0]) == len(found) else ()


def _versions(value: Any, upgrades: Sequence[Upgrade], names: Collection[str]) -> Iterator[tuple[Any, list[Upgrade]]]:
    """Yield the candidate results of upgrading a saved value, when it is unknown how many upgrades it has had already.

    The first candidate applies only the last upgrade function, the next candidate the last two, and so on. Each is
    yielded together with the earlier upgrades, which it assumes to be applied already. A candidate is left out if an
    upgrade fails, or if the result equals `value`.
    """
    for done in reversed(range(len(upgrades))):
        with suppress(Misfit):
            fields = value
            for upgrade in upgrades[done:]:
                fields = _applied(fields, upgrade, names)
            if fields != value:
                yield fields, list(upgrades[:done])


def _applied(fields: Any, upgrade: Upgrade, names: Collection[str]) -> Any:
    """Run a user's upgrade function on a copy of saved JSON fields, and return the upgraded fields.

    Raises:
        Misfit: The function fails, or the fields seem to be upgraded already. They seem so if the function overwrites
            existing values, and gives the same result when those values are removed first.
    """
    result, blindly = upgraded(deepcopy(fields), upgrade, names), None
    if (rest := _without_changes(fields, result)) != fields:
        with suppress(Misfit):
            blindly = upgraded(deepcopy(rest), upgrade, names)
    if blindly == result:
        raise Misfit("has had this upgrade")
    return result


def _without_changes(old: Any, new: Any) -> Any:
    """Return the parts of the JSON value `old` that `new` has not overwritten.

    From objects, the members that have another value in `new` are removed, recursively. If any other kind of value
    differs, such as a number, the result is `...` (Ellipsis).
    """
    if isinstance(old, dict) and isinstance(new, dict):
        members = {name: _without_changes(item, new.get(name, item)) for name, item in old.items()}
        return {name: item for name, item in members.items() if item is not ...}
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return ... if ... in (items := [*map(_without_changes, old, new)]) else items
    return old if old == new else ...
