"""Parses and formats the time for `restore --until`, in the forms that operators write."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from email.utils import parsedate

from orbit_lite._base.text import trim
from orbit_lite.config import seconds_of
from orbit_lite.errors import ConfigurationError, ParseError, quote

_EPOCH = datetime.fromtimestamp(0, UTC)
_MS = timedelta(milliseconds=1)
_ZONE = r"(?P<zone>[+-]\d\d(:?\d\d)?|[A-Z]{3,5}|Z)"
#: `fromisoformat` takes more, and reads 13:59.30 as 13:59:00.30.
_ISO = re.compile(rf"(?P<time>\d{{4}}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d([.,]\d+)?)?) ?{_ZONE}?")
#: What `date` prints in English, and `date -R`: the day or the month comes first, and the year in the middle or last.
_DATE = re.compile(
    r"[A-Z]{3},? (?P<day>[A-Z]{3} \d\d?|\d\d? [A-Z]{3}) (?P<year>\d{4} )?(?P<clock>\d\d?:\d\d:\d\d)( (?P<half>[AP]M))?"
    rf"( {_ZONE})?(?(year)| (?P<last>\d{{4}}))"
)


@dataclass(frozen=True, slots=True)
class Until:
    """The time up to which an operator wants to restore a cluster.

    Attributes:
        unix_ms: The time in Unix milliseconds, or None for the latest moment.
        zone: The time zone that the operator has named, or None.
    """

    unix_ms: int | None = None
    zone: tzinfo | None = None

    @classmethod
    def parse(cls, text: str) -> Until:
        """Parse a time, given in ISO 8601, as the `date` command prints it, or as a duration before now such as "10m".

        A time without a zone is taken to be in this machine's zone.

        Raises:
            ParseError: The text is not a time. Or the time occurs twice or never in this machine's zone, as when
                daylight saving time begins or ends.
        """
        try:
            written = _read(" ".join(trim(text).split()))
            earlier, later = (written.replace(fold=fold).astimezone() for fold in (0, 1))
        except (ValueError, OverflowError, OSError):
            raise ParseError(
                f'--until {quote(text)!r}: write a date and a time, such as "2026-12-26 13:59" or '
                '"2026-12-26 13:59:30 +01:00", or how long ago, such as 10m'
            ) from None
        if earlier != later:
            raise ParseError(
                f"--until {quote(text)!r}: the clocks of this machine's time zone changed then. Add the offset that "
                f"you mean: {_offset(earlier)} or {_offset(later)}"
            )
        return cls((earlier - _EPOCH) // _MS, written.tzinfo)

    def show(self, unix_ms: int) -> str:
        """Format a time in the operator's zone, in a form that `parse` accepts."""
        local = (_EPOCH + unix_ms * _MS).astimezone(self.zone)
        fraction = f".{unix_ms % 1000:03}" if unix_ms % 1000 else ""
        return f"{local:%Y-%m-%d %H:%M:%S}{fraction} {_offset(local)}"

    def describe(self, unix_ms: int) -> str:
        """Format the time to which a cluster is restored, for a message to the operator.

        "(the latest)" is appended if the operator has asked for the latest possible time. If the operator has given a
        time without a zone, a remark says that this machine's zone was assumed.
        """
        if self.unix_ms is None:
            return f"{self.show(unix_ms)} (the latest)"
        name = (_EPOCH + unix_ms * _MS).astimezone().tzname()
        return self.show(unix_ms) + ("" if self.zone else f" (assuming this machine's time zone, {name})")

    def spans(self, ranges: list[tuple[int, int]]) -> Iterator[str]:
        """Format each range of times as "from … to …", narrowed to whole seconds where that is possible."""
        for first, last in ranges:
            seconds = -(-first // 1000) * 1000, last // 1000 * 1000
            yield "from {} to {}".format(*map(self.show, seconds if seconds[0] <= seconds[1] else (first, last)))


def _offset(time: datetime) -> str:
    return f"{time:%z}"[:3] + ":" + f"{time:%z}"[3:5]


def _read(text: str) -> datetime:
    """Parse a time in any form that `Until.parse` accepts. Raises ValueError or ParseError.

    A date and time without a zone gives a naive datetime.
    """
    if found := _ISO.fullmatch(text.upper()):
        return _in_zone(datetime.fromisoformat(found["time"]), found["zone"])
    if (found := _DATE.fullmatch(text.upper())) and (
        parts := parsedate(f"{found['day']} {found['year'] or found['last']} {found['clock']}")
    ):
        hour = parts[3] % 12 + 12 * (found["half"] == "PM") if found["half"] and parts[3] <= 12 else parts[3]
        return _in_zone(datetime(*parts[:3], hour, *parts[4:6]), found["zone"])  # noqa: DTZ001
    if re.fullmatch(r"@?[0-9]{10}(\.[0-9]+)?", text):  # `date +%s`
        return datetime.fromtimestamp(float(text.removeprefix("@")), UTC)
    if (duration := text.removeprefix("-").removesuffix(" ago"))[-1:].isalpha():
        with suppress(ConfigurationError):
            return (datetime.now(UTC) - timedelta(seconds=seconds_of(duration, ""))).astimezone()
    raise ValueError(text)


def _in_zone(time: datetime, zone: str | None) -> datetime:
    """Attach a time zone to a time. `zone` is an offset such as +01:00, or an abbreviation.

    An abbreviation such as IST can mean several zones. So only UTC, GMT, Z and the abbreviation of this machine's own
    zone are accepted. Any other raises ParseError.
    """
    if zone is None:
        return time
    if zone in ("UTC", "GMT", "Z"):
        return time.replace(tzinfo=UTC)
    if zone[0] in "+-":
        return datetime.fromisoformat(time.isoformat() + zone)
    for local in (time.replace(fold=fold).astimezone() for fold in (0, 1)):
        if local.tzname() == zone:
            return time.replace(tzinfo=local.tzinfo)
    raise ParseError(f"--until: {zone} was not this machine's time zone then: write its offset, such as +01:00")
