"""Regular expressions that are compiled at their first use. Each costs a program's start as much as a small module."""

from __future__ import annotations

import re
from typing import AnyStr, cast


class _LatePattern:
    """Stands for a compiled pattern. It keeps each method that is read, so later calls cost nothing more."""

    def __init__(self, source: str | bytes, flags: int) -> None:
        self._source = source
        self._flags = flags

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # `copy` and `pickle` ask an instance that has no source yet
            raise AttributeError(name)
        attribute = getattr(re.compile(self._source, self._flags), name)
        setattr(self, name, attribute)
        return attribute


def late_pattern(source: AnyStr, flags: int = 0) -> re.Pattern[AnyStr]:
    """Return a pattern as `re.compile` does, for one that a client's first call does not need. Use only its methods."""
    return cast("re.Pattern[AnyStr]", _LatePattern(source, flags))
