"""What a queue's actor saves: JSON values in groups, each ordered by key. Times are Unix milliseconds.

    group                   key                     value
    SUMMARY                                         the `Summary`
    AGES                    a waiting ticket's id   when it came
    waiting_in(lane)        its `rank`              a waiting ticket
    waiting_for(lender)     its `rank`              the ticket again, if it has a lender
    HOLDERS                 the ticket's id         a `Holder`
    LANES                   lane                    a `Lane`
    READY                   a `ReadyPosition`       a queue key whose limits let its first ticket go
    TIMED                   a `TimedPosition`       a queue key that waits for its rate, or to be forgotten

A lane is the digest of a queue key. The named tuples are saved as arrays, so the order of their fields is part of the
format.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final, Generic, NamedTuple, TypeVar

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.queues.declaring import MAX_PRIORITY, Limits
from orbit_lite.actors.queues.rates import Starts
from orbit_lite.actors.runs.links import Ticket

_Value = TypeVar("_Value")


@dataclass
class Summary:
    """The saved counters and settings of a whole queue.

    Attributes:
        depth: the number of waiting tickets.
        running: the number of tickets that hold a slot.
        edition: a counter that grows when the limits change or the clock is set back. The times until which queue keys
            wait (in the group TIMED) are valid only for the edition in which they were computed.
        turn: the last round-robin number that was given to a queue key; see `ReadyPosition`.
        starts: the recent starts of runs, which count against the queue's rate limit.
    """

    limits: Limits = field(default_factory=Limits)
    is_paused: bool = False
    depth: int = 0
    running: int = 0
    edition: int = 0
    turn: int = 0
    starts: list[Starts] = field(default_factory=list)


class Holder(NamedTuple):
    """The saved row of a run that holds one of a queue's concurrency slots.

    Attributes:
        is_starting: the run's start has yet to be counted against the queue's rate limit. It is False if the queue has
            no rate limit.
    """

    ticket: Ticket
    is_starting: bool


class Lane(NamedTuple):
    """The saved state of one queue key, such as a customer's id.

    Attributes:
        order: the name of the group of rows that lists the queue key. That is READY if the key's first ticket may
            start, TIMED if the key waits for a time, and empty otherwise.
        position: the row key under which that group lists the queue key.
        starts: the recent starts of runs that count against the queue key's rate limit.
    """

    order: str
    position: str
    starts: list[Starts]


class ReadyPosition(NamedTuple):
    """The sort key that decides which queue key (such as a customer's id) starts a run next.

    Only queue keys whose first waiting ticket may start have such a position. Both fields are hex digits.

    Attributes:
        priority: the priority of that first ticket, encoded so that higher priorities sort first.
        turn: a round-robin number, so that queue keys of equal priority take turns.
    """

    priority: str
    turn: str

    @classmethod
    def parse(cls, text: str) -> ReadyPosition:
        return cls(text[:8], text[8:])

    @classmethod
    def of(cls, first_rank: str, turn: int) -> ReadyPosition:
        """Build the position of a queue key among the queue keys that may start a run.

        Args:
            first_rank: the `rank` (sort key) of the queue key's first waiting ticket, which begins with its priority.
            turn: the queue key's round-robin number.
        """
        return cls(first_rank[:8], f"{turn:016x}")

    def render(self) -> str:
        return self.priority + self.turn


class TimedPosition(NamedTuple):
    """The sort key of a queue key (such as a customer's id) that must be checked again at the time `due`.

    Positions sort by `edition` first, and then by `due`. The edition is a counter of the queue, which grows when its
    limits change or the clock is set back. That makes all times invalid that were computed before. So the queue keys
    with invalid times come first.
    """

    edition: int
    due: int
    lane: str

    @classmethod
    def parse(cls, text: str) -> TimedPosition:
        return cls(int(text[:8], 16), int(text[8:20], 16), text[20:])

    def render(self) -> str:
        return f"{self.edition:08x}{self.due:012x}{self.lane}"


@lru_cache
def lane_of(key: str) -> str:
    """Return the digest of a queue key (such as a customer's id), which is called the key's *lane*.

    The names of saved rows contain the lane instead of the queue key itself.
    """
    return sha256(key.encode()).hexdigest()[:24]


def rank(ticket: Ticket) -> str:
    """Return the sort key of a run that waits in a queue. Higher priorities sort first, and then older tickets."""
    return f"{MAX_PRIORITY - ticket.priority:08x}{ticket.id}"


# ---------------------------------------------------------------- groups


class Group(NamedTuple, Generic[_Value]):
    """A group of a queue's rows, which share a key prefix and a value type.

    Attributes:
        name: the key prefix. No group's name is a prefix of another group's name.
        parse: converts a row's JSON value to the value type.
    """

    name: str
    parse: Callable[[Any], _Value]


def _parse_summary(fields: dict[str, Any]) -> Summary:
    summary = Summary(**fields)
    summary.starts = _parse_starts(fields.get("starts", []))
    return summary


def _parse_starts(pairs: list[Any]) -> list[Starts]:
    return [Starts(*pair) for pair in pairs]


def _parse_ticket(fields: list[Any]) -> Ticket:
    return Ticket(*fields)


def _parse_holder(fields: list[Any]) -> Holder:
    ticket, is_starting = fields
    return Holder(Ticket(*ticket), is_starting)


def _parse_lane(fields: list[Any]) -> Lane:
    order, position, starts = fields
    return Lane(order, position, _parse_starts(starts))


#: It sorts first, and AGES second, so that a listing gets both from the first two rows.
SUMMARY: Final = Group("a", _parse_summary)
AGES: Final[Group[int]] = Group("b", int)
#: The groups `waiting_for` of all lenders.
CHILDREN: Final = Group("c", _parse_ticket)
HOLDERS: Final = Group("h", _parse_holder)
LANES: Final = Group("l", _parse_lane)
READY: Final[Group[str]] = Group("r", str)
TIMED: Final[Group[str]] = Group("t", str)


@lru_cache
def waiting_in(lane: str) -> Group[Ticket]:
    """Return the group of rows that stores the waiting tickets of one queue key.

    `lane` is the digest of that queue key, from `lane_of`.
    """
    return Group("w" + lane, _parse_ticket)


def waiting_for(lender: str) -> Group[Ticket]:
    """Return the group of the waiting tickets that may share the slot of the run with the uid `lender`."""
    return Group(CHILDREN.name + lender, _parse_ticket)
