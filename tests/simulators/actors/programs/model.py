"""The plain model of an actor's collections and indexed fields.

A change appends its number to the actor's state, and makes one edit in the same step. So the numbers in a state say
what its collections and fields must be, in whichever way changes were committed or rolled back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

#: Kinds of edits, and how often each is drawn. Two append no number: a "note" is only a row, and "erase" ends it all.
EDITS = {
    "put": 6,
    "delete": 3,
    "change in place": 3,
    "clear dict": 1,
    "append": 5,
    "drop oldest": 1.5,
    "pop": 1,
    "replace newest": 1,
    "clear list": 1,
    "tag": 3,
    "slug": 3,
    "note": 3,
    "erase": 15,
}


class Edit(NamedTuple):
    """One edit of an actor's collections or indexed fields.

    Attributes:
        kind: what the edit does, such as "put" or "append". `EDITS` lists the kinds.
        key: the edit's argument. Depending on the kind, it is a key of the dict, a count, or a field's new value.
        is_checked: whether the actor's class had indexes when it made the edit. Only such a class checks that the value
            of a unique field is not taken.
    """

    kind: str
    key: int
    is_checked: bool


@dataclass(slots=True)
class Model:
    """The expected contents of an actor's collections and indexed fields, as plain Python values.

    Attributes:
        table: the contents of the actor's durable dict.
        queue: the items of the actor's durable list, by position.
        end: the position that the next appended item gets.
        slug: the value of the actor's field that has a unique index.
        is_checked: whether the version of the actor's class that set `slug` had the unique index, and so checked it.
    """

    table: dict[int, list[int]] = field(default_factory=dict)
    queue: dict[int, int] = field(default_factory=dict)
    end: int = 0
    tag: int = 0
    slug: int | None = None
    is_checked: bool = False

    def apply(self, number: int, edit: Edit) -> None:
        """Update these expected contents with `edit`, which the change with this `number` has made to the actor."""
        match edit.kind:
            case "put":
                self.table[edit.key] = [number]
            case "delete":
                self.table.pop(edit.key, None)
            case "change in place":
                self.table.get(edit.key, []).append(number)
            case "clear dict":
                self.table.clear()
            case "append":
                self.queue[self.end] = number
                self.end += 1
            case "drop oldest":
                self.queue = dict(list(self.queue.items())[edit.key % 3 :])
            case "pop" if self.queue:
                self.end, _ = self.queue.popitem()
            case "replace newest" if self.queue:
                self.queue[self.end - 1] = number
            case "clear list":
                self.queue, self.end = {}, 0
            case "tag":
                self.tag = edit.key
            case "slug":
                self.slug, self.is_checked = edit.key or None, edit.is_checked


def model_of(numbers: Iterable[int], edits: Mapping[int, Edit]) -> Model:
    """Return the contents that an actor should have after the changes with these `numbers`, applied in order.

    Args:
        edits: what each change does to the actor, by the change's number.
    """
    model = Model()
    for number in numbers:
        model.apply(number, edits[number])
    return model
