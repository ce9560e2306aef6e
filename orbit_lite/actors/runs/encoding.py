"""The bytes of a run's rows, which earlier releases read and write during an upgrade.

A row is lines of JSON: first its version and its fields, then the user's values as they were written.

Release 0.2.0 refuses a field that it does not know. But of two JSON members with one name it reads only the last. So
later fields stand in an object at the start, under the name of the row's first field:

    [1,{"id":{"key":"…"},"id":"order 7","method":"fulfil"}]

Release 0.2.0 drops that object when it writes the row again, so each later field needs a safe meaning for its absence.
SQL's `json_extract` returns the first of the two members, which is the object.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from itertools import compress
from json.encoder import encode_basestring_ascii
from operator import attrgetter
from typing import Any, ClassVar, Final, Self

from orbit_lite.actors.runs.states import RunState
from orbit_lite.errors import ClusterError

VERSION: Final = 1

to_json = json.JSONEncoder(separators=(",", ":")).encode

#: Quicker than `to_json` for the usual fields. A field that is False is never written.
_WRITERS: Final[dict[type, Callable[[Any], str]]] = {
    str: encode_basestring_ascii,
    RunState: encode_basestring_ascii,
    bool: lambda _: "true",
}


@cache
def _getter(names: tuple[str, ...]) -> Callable[[object], tuple[Any, ...]]:
    return attrgetter(*names)


class Row:
    """The base class of the dataclasses that are stored as rows: runs, steps, signals and failures."""

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]

    #: The fields that hold JSON text, which has no line breaks.
    TEXTS: ClassVar[tuple[str, ...]]
    #: The fields that release 0.2.0 does not know.
    ADDED: ClassVar[frozenset[str]]
    #: For each field that has a type of ours, the function that makes it from its JSON value.
    PARSERS: ClassVar[Mapping[str, Callable[[Any], object]]] = {}

    def to_bytes(self) -> bytes:
        """Return the row as it is stored. Empty fields are left out."""
        names = self.__match_args__
        values = _getter(names)(self)
        added, known = self._members(compress(zip(names, values, strict=True), values))
        if added:
            members = f'"{names[0]}":{{{added[1:]}}}{known}'
        else:
            members = known[1:]
        head = f"[{VERSION},{{{members}}}]"
        return "\n".join([head, *map(self.__getattribute__, self.TEXTS)]).encode()

    def _members(self, fields: Iterable[tuple[str, Any]]) -> tuple[str, str]:
        """Encode fields as the members of a JSON object, each with a comma before it.

        Returns:
            Two texts. The first has the fields that were added after release 0.2.0, which `ADDED` lists. The second has
            all other fields. They are stored apart, because that release refuses fields that it does not know.
        """
        added = ""
        known = ""
        for name, value in fields:  # for speed: one call of the JSON encoder costs more than this loop
            if name in self.TEXTS:
                continue
            text = value if type(value) is int else _WRITERS.get(type(value), to_json)(value)
            if name in self.ADDED:
                added += f',"{name}":{text}'
            else:
                known += f',"{name}":{text}'
        return added, known

    @classmethod
    def read(cls, data: bytes) -> Self:
        """Decode a row from its stored bytes. Raises ClusterError if a newer release has written the row."""
        head, *texts = data.decode().split("\n")
        has_added = head.startswith("{", head.find(":") + 1)
        if has_added:
            head = head.replace('{"', '{"+', 1)  # so that the parser keeps both members
        version, fields = json.loads(head)
        if version > VERSION:
            raise ClusterError("a newer release has written this workflow's rows: upgrade the node", retryable=True)
        for name, value in fields.pop("+" + cls.__match_args__[0], {}).items():
            if name in cls.ADDED:
                fields[name] = value
        for name in cls.PARSERS.keys() & fields.keys():
            fields[name] = cls.PARSERS[name](fields[name])
        return cls(**fields, **dict(zip(cls.TEXTS, texts, strict=True)))
