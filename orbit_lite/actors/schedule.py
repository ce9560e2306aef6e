"""When a recorded call is due, and when it repeats. Times are Unix milliseconds."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from cronsim import CronSim, CronSimError

from orbit_lite.config import DURATION
from orbit_lite.errors import ParseError, quote

__all__ = ["check_time", "next_time"]

_SHORTEST = 1_000
#: The end of the year 9999.
_LATEST = 253_402_300_799_999


def check_time(due: int) -> int:
    """Return the time if a call can be recorded for it. Raises ParseError for one after the year 9999."""
    if due > _LATEST:
        raise ParseError("a recorded call is due in the year 9999 at the latest")
    return max(0, due)


def next_time(every: str, due: int, now: int) -> int:
    """Return the first time after `due` and `now`, skipping missed times.

    every: a duration such as "90s", counted from `due`, or a cron rule such as "0 9 * * MON-FRI", in UTC. Raises
    ParseError.
    """
    after = max(due, now)
    if " " in every.strip():
        try:
            start = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=after)
            return int(next(CronSim(every, start)).timestamp() * 1000)
        except (CronSimError, StopIteration, OverflowError) as error:
            raise ParseError(f"every={quote(every)!r}: not a cron rule: {error}") from error
    try:
        period = int(DURATION.read(every) * 1000)
    except ValueError as error:
        raise ParseError(f"every={quote(every)!r}: must be a duration or a cron rule") from error
    if period < _SHORTEST:
        raise ParseError(f"every={quote(every)!r}: must be at least 1 s")
    return check_time(due + ((after - due) // period + 1) * period)
