"""The values that handlers often forget."""

import math
from datetime import UTC, datetime, timedelta
from typing import Any

from orbit_lite.codec.plan import FieldPlan

#: Texts that upset parsers, encodings, SQL, format strings, patterns and paths.
SHORT_TEXTS = ["", " ", "0", "-1", "é", "😀", "\0", "\n", "'", '"', "%s", "{", "(", "\\", "a/b", "A b"]
_LONG_TEXT = "a" * 300  # columns and file names often end at 255

#: A drawn request chooses among these values. A value that stands twice is twice as likely.
FOR_DRAWING: dict[type, list[Any]] = {
    bool: [],
    int: [0, -1, -1, 2**31 - 1, 2**31 - 1, -(2**31), 2**32 - 1, 2**63 - 1, 2**64 - 1],
    float: [0.0, -1.0, 1e-30, 3e38, 1e308, math.inf, math.nan],
    str: [*SHORT_TEXTS, _LONG_TEXT],
    bytes: [b"", b"\0", b"\xff"],
}

#: Variations send all of these values. Each costs a call for each field, so most punctuation shares one text.
FOR_VARYING: dict[type, list[Any]] = FOR_DRAWING | {
    bool: [False, True],
    str: ["", " ", "'", "\0", "😀", '"%s{(\n\\', _LONG_TEXT],
}

#: The kinds of field whose values always come from `listed_values`.
LISTED_KINDS = ("enum", "timestamp", "duration")

_DURATIONS = [timedelta(seconds=seconds) for seconds in (-1, 0, 1, 60, 86_400, 10**9)]
_LEAP_DAY = datetime(2020, 2, 29, tzinfo=UTC)
_UNKNOWN_MEMBER = 99  # as a client with a newer schema may send it


def listed_values(field: FieldPlan) -> list[Any]:
    """Return the values for a duration, a timestamp or an enum. The values of an enum that matter most come last."""
    if field.kind == "duration":
        return _DURATIONS
    if field.kind == "timestamp":
        return [_LEAP_DAY + duration for duration in _DURATIONS]
    enum: Any = field.cls
    members = list(enum)
    members.reverse()
    if not field.closed:
        members.append(enum.try_value(_UNKNOWN_MEMBER))
    return members
