"""What a scheduled call holds: its arguments, when it is due, and when it repeats. Times are Unix milliseconds.

`later` raises at once for a wrong key or time. If the node has the target's class, it also checks the method and the
arguments, and saves their names.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo

from cronsim import CronSim, CronSimError

from orbit_lite.actors.calls.parameters import Binding, bind, name_arguments
from orbit_lite.actors.model.json_values import json_copy, render_json
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.arguments import parse_arguments, with_stamps
from orbit_lite.actors.values.changes.stamps import BLANK
from orbit_lite.actors.values.methods import Method
from orbit_lite.config import DURATION, Duration, seconds_of
from orbit_lite.errors import ConfigurationError, OrbitError, ParseError, SerializationError, quote
from orbit_lite.model import Json

_SHORTEST = 1_000
#: The end of the year 9999.
_LATEST = 253_402_300_799_999
#: The durations that nodes of every release read.
_PLAIN = re.compile(r"[0-9]{1,12}(\.[0-9]{1,9})?(ms|s|m|h|d)?")


def arguments_for(
    method: Method, args: Sequence[object], keywords: Mapping[str, object] | None = None, *, is_saved: bool = False
) -> str:
    """Encode the arguments of a scheduled call or a run as JSON text.

    Args:
        method: the method that will be called.
        args: the positional arguments, as their annotated types or in their JSON form.
        keywords: the keyword arguments, in the same forms.
        is_saved: add each argument's stamp, which identifies the version of its type.

    Raises:
        OrbitError: the method would refuse the arguments.
    """
    if method.gives_many:
        raise method.refuse_form()
    if not keywords:
        return write_arguments(bind(method, (), len(args)), args, is_saved=is_saved)
    try:
        values, names = name_arguments(method.function, args, keywords, fills_gaps=True)
    except TypeError as error:
        raise Misuse(f"{method.name}(): {error}") from None
    with suppress(OrbitError):  # a default may be no value, or may not fit its annotation
        return write_arguments(bind(method, names, len(values)), values, is_saved=is_saved)
    values, names = name_arguments(method.function, args, keywords, fills_gaps=False)
    return write_arguments(bind(method, names, len(values)), values, is_saved=is_saved)


def write_arguments(binding: Binding, args: Sequence[object], *, is_saved: bool = False) -> str:
    """Encode the arguments of a scheduled call or a workflow run as JSON text.

    `binding` says to which parameter each value of `args` belongs. With `is_saved`, each argument also gets a stamp,
    which identifies the version of the argument's class; see `arguments_for`.
    """
    method = binding.method
    values: list[Json] = []
    for arg, (name, form) in zip(args, method.forms(len(args)), strict=True):
        try:
            values.append(
                json_copy(arg, name) if form is None or form.plain else form.dump(arg, name, is_argument=True)
            )
        except SerializationError as error:
            try:
                values.append(json_copy(arg, name))
            except SerializationError:
                raise error from None
    stamps = method.stamps(values) if is_saved else ()
    text = with_stamps(values, ["" if stamp == BLANK else stamp for stamp in stamps], binding.names)
    method.take(parse_arguments(text))
    return text


def check_name(name: object) -> str:
    """Validate the name of a scheduled call, and return it. Raises OrbitError unless it is text that can be saved."""
    if not isinstance(name, str):
        raise ParseError(f"the name of a scheduled call is text, not {type(name).__name__}")
    render_json(name, "the name of a scheduled call")
    return name


def rule_of(every: Duration) -> str:
    """Convert the option `every` to the rule text that `next_time` reads; "" for no repeat. Raises OrbitError."""
    if not every:
        return ""
    if isinstance(every, str) and _PLAIN.fullmatch(every):
        return every
    try:
        seconds = seconds_of(every, "every")
    except ConfigurationError:
        if not isinstance(every, str):
            raise
        return every  # a cron rule, or a mistake that `next_time` names
    return f"{min(max(0, seconds), _LATEST // 1000):.3f}".rstrip("0").rstrip(".") + "s"


def first_time(now: int, after: float, at: object, rule: str) -> int:
    """Return when a new scheduled call is first due, in Unix milliseconds. Raises ParseError.

    `after`, `at` and `rule` come from the options `after`, `at` and `every` of `ActorContext.later`.
    """
    if at is not None:
        if not isinstance(at, datetime) or at.utcoffset() is None:
            raise ParseError(f"at={quote(str(at))}: must be a datetime with a time zone, which all nodes read alike")
        due = check_time(int(at.timestamp() * 1000))
    elif rule and not after:
        due = next_time(rule, now, now)
    else:
        due = check_time(now + int(min(max(after, -_LATEST), _LATEST) * 1000))
    if rule:
        next_time(rule, due, now)  # raises if the rule is invalid
    return due


def check_time(due: int) -> int:
    """Validate a scheduled call's due time, and return it. A negative time becomes 0.

    Raises ParseError if the time is later than the year 9999.
    """
    if due > _LATEST:
        raise ParseError("a scheduled call is due in the year 9999 at the latest")
    return max(0, due)


def moment_of(time: int, zone: tzinfo) -> datetime:
    """Convert Unix milliseconds to a datetime in a time zone."""
    return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time)).astimezone(zone)


def is_cron(every: str) -> bool:
    """Return whether a repeat rule is a cron expression rather than a duration."""
    return " " in every.strip()


def latest_time(every: str, due: int, now: int, zone: tzinfo = UTC) -> int:
    """Return the most recent time, up to `now`, at which the repeat rule `every` has fallen due.

    Only times after `due` are considered. If there is no such time, return `due`.
    """
    if next_time(every, due, due, zone) > now:
        return due
    return due + bisect_right(range(due, now), now, key=lambda time: next_time(every, due, time, zone))


def next_time(every: str, due: int, now: int, zone: tzinfo = UTC) -> int:
    """Return a repeat rule's first time after both `due` and `now`. Missed times are skipped.

    `every` is a duration such as "90s", counted from `due`, or a cron rule such as "0 9 * * MON-FRI", read in `zone`.

    Raises:
        ParseError: the rule is invalid.
    """
    after = max(due, now)
    if is_cron(every):
        try:
            times = (int(moment.timestamp() * 1000) for moment in CronSim(every, moment_of(after, zone)))
            return next(time for time in times if time > after)  # in an hour that repeats, cronsim may go back
        except (CronSimError, StopIteration, OverflowError) as error:
            raise ParseError(f"every={quote(every)!r}: not a cron rule: {error}") from error
    try:
        period = int(DURATION.read(every) * 1000)
    except ValueError as error:
        raise ParseError(f"every={quote(every)!r}: must be a duration or a cron rule") from error
    if period < _SHORTEST:
        raise ParseError(f"every={quote(every)!r}: must be at least 1 s")
    return check_time(due + ((after - due) // period + 1) * period)
