"""Computes when a repeating call or a schedule fires next, even if the clock was set back. It does no I/O.

- An interval fires one period from now at the latest.
- A cron rule fires at its next time that has not fired yet, even if a later time has.

The times that have fired are a flat list of ranges: the start of each, and its end, which is not in it. A range ends
with the rule's next time, so times that fire one after the other make one range. Times are Unix milliseconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, tzinfo
from itertools import chain
from typing import Final, NamedTuple

from orbit_lite.actors.scheduled.schedule import is_cron, latest_time, next_time

#: A saved time may lie so much further ahead than it should, since the members' clocks differ.
SLACK_MS: Final = 1_000
#: Beyond this, the two earliest ranges become one, and the times between them count as fired.
_MAX_RANGES: Final = 16


class Plan(NamedTuple):
    """The progress of a repeating call: when it fires next, and at which times it has already fired.

    Attributes:
        time: when the call fires next, in Unix milliseconds.
        fired: for a cron rule, the time ranges in which the call has already fired, as [start, end, start, end, …].
            They keep the call from firing twice for the same time after the clock was set back.
    """

    time: int
    fired: Sequence[int] = ()

    def after_firing(self, rule: str, now: int) -> Plan:
        """Return the plan that follows this one, after the repeating call has fired at `now`.

        If several of the rule's times have passed by `now`, the call does not fire again for the missed times.
        """
        following = next_time(rule, self.time, now)
        if not is_cron(rule):
            return Plan(following)
        fired = with_fired(self.fired, latest_time(rule, self.time, now), following)
        return Plan(_first_unfired(fired, following), fired)

    def corrected(self, rule: str, now: int, zone: tzinfo = UTC) -> Plan:
        """Return the plan, with an earlier time if its time is later than `rule` allows from `now`.

        That happens when the time was computed before the clock was set back.
        """
        if not is_cron(rule):
            latest = next_time(rule, now, now)
            return self if self.time <= latest + SLACK_MS else Plan(latest)
        first = next_time(rule, now + SLACK_MS, now, zone)
        return Plan(min(self.time, _first_unfired(self.fired, first)), self.fired)


def has_fired(fired: Sequence[int], time: int) -> bool:
    """Return whether `time` lies in one of the ranges of `fired`, a flat list of starts and exclusive ends."""
    return any(start <= time < end for start, end in _ranges(fired))


def with_fired(fired: Sequence[int], start: int, end: int) -> list[int]:
    """Return a copy of `fired` with the time range from `start` to `end` added. Overlapping ranges are merged.

    `fired` lists the ranges in which a cron rule has already fired, as [start, end, start, end, …].
    """
    merged: list[list[int]] = []
    for first, last in sorted([*_ranges(fired), (start, end)]):
        if merged and first <= merged[-1][1]:
            merged[-1][1] = max(merged[-1][1], last)
        else:
            merged.append([first, last])
    if len(merged) > _MAX_RANGES:
        merged[:2] = [[merged[0][0], merged[1][1]]]
    return list(chain(*merged))


def _first_unfired(fired: Sequence[int], time: int) -> int:
    """Return the first time of a cron rule, from `time` on, for which the rule has not fired yet.

    `fired` lists the time ranges in which the rule has already fired. Each range ends at a time of the rule.
    """
    for start, end in _ranges(fired):
        if start <= time < end:
            time = end
    return time


def _ranges(fired: Sequence[int]) -> list[tuple[int, int]]:
    return list(zip(fired[::2], fired[1::2], strict=True))
