"""Converters of dates, durations, decimals, ids, paths and bytes. They are text, in the forms of protobuf's JSON."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import PurePath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from orbit_lite.actors.values.base import RESULT, STATE, Converter, Run, misfit
from orbit_lite.actors.values.notes import note_of, noted
from orbit_lite.actors.values.plain import Misfit

_DURATION = re.compile(r"(-?)([0-9]{1,14})(?:\.([0-9]{1,6}))?s")


def _dump_duration(value: timedelta) -> str:
    """Format a timedelta in seconds, as protobuf's JSON does: "1.5s"."""
    sign, value = ("-", -value) if value < timedelta() else ("", value)
    seconds = value.days * 86_400 + value.seconds
    return f"{sign}{seconds}.{value.microseconds:06}".rstrip("0").rstrip(".") + "s"


def _load_duration(text: str) -> timedelta:
    match = _DURATION.fullmatch(text)
    if match is None:
        raise ValueError(text)
    sign, seconds, fraction = match.groups(default="")
    value = timedelta(seconds=int(seconds), microseconds=int(fraction.ljust(6, "0")))
    return -value if sign else value


#: Type → how its values are written, and how a class of that type reads them. datetime comes before its base, date.
TEXTS: dict[type, tuple[Callable[[Any], str], Callable[[Any, str], Any]]] = {
    datetime: (datetime.isoformat, lambda cls, text: cls.fromisoformat(text)),
    date: (date.isoformat, lambda cls, text: cls.fromisoformat(text)),
    time: (time.isoformat, lambda cls, text: cls.fromisoformat(text)),
    timedelta: (_dump_duration, lambda _, text: _load_duration(text)),
    Decimal: (Decimal.__str__, lambda cls, text: cls(text)),
    UUID: (UUID.__str__, lambda cls, text: cls(text)),
    PurePath: (str, lambda cls, text: cls(text)),
    bytes: (lambda value: b64encode(value).decode(), lambda cls, text: cls(b64decode(text, validate=True))),
}


def of_text(cls: type) -> Converter:
    """Return the converter of a type that is written as a string, such as datetime or UUID, or of a subclass."""
    base = next(base for base in TEXTS if issubclass(cls, base))
    write, parse = TEXTS[base]
    passing: Any = (bytes, bytearray, memoryview) if base is bytes else cls if base is PurePath else base
    has_clock = base in (datetime, time)

    def dump(value: Any, run: Run) -> Any:
        if not isinstance(value, passing) or (base is date and isinstance(value, datetime)):
            raise misfit(cls, value)
        if has_clock and (run.use is not RESULT or run.keeps_notes) and (note := _clock_note(value, run)):
            return noted(write(value), note, run)
        return write(value)

    def load(text: Any, _: Run) -> Any:
        if not isinstance(text, str):
            raise misfit(cls, text)
        try:
            value = parse(cls, str(text))
        except (ValueError, ArithmeticError) as error:
            raise misfit(cls, text) from error
        return _with_clock(value, note) if has_clock and (note := note_of(text)) else value

    return Converter(dump, load, cls, is_text=True)


def _clock_note(value: datetime | time, run: Run) -> dict[str, Any]:
    """Return the details of a time that its ISO text lacks: its zone's name, and its `fold`."""
    note: dict[str, Any] = {"fold": 1} if value.fold else {}
    zone = value.tzinfo
    if isinstance(zone, timezone):
        if (name := zone.tzname(None)) != timezone(zone.utcoffset(None)).tzname(None):
            note["name"] = name
    elif isinstance(zone, ZoneInfo) and zone.key is not None:
        note["zone"] = ZoneInfo(zone.key).key  # raises if nobody could load it by that name
    elif zone is not None and run.use is STATE and not _has_one_offset(value):
        raise Misfit(f"has a time zone that cannot be saved ({type(zone).__name__}); use zoneinfo.ZoneInfo(name)")
    return note


def _has_one_offset(value: datetime | time) -> bool:
    offset = value.utcoffset()
    if offset is None or isinstance(value, time):
        return offset is not None
    return all(value.replace(month=month, day=1).utcoffset() == offset for month in range(1, 13))


def _with_clock(value: Any, note: dict[str, Any]) -> Any:
    zone = value.tzinfo
    if "zone" in note:
        zone = ZoneInfo(note["zone"])
    elif "name" in note:
        zone = timezone(value.utcoffset(), note["name"])
    return value.replace(tzinfo=zone, fold=note.get("fold", 0))
