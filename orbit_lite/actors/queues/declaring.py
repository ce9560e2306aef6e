"""`Queue`, with which users declare limits for runs, and the checks of a launch's `queue_key` and `priority`."""

from __future__ import annotations

import math
from binascii import crc32
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, TypedDict, cast
from uuid import UUID

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.model.limits import LONGEST_KEY, LONGEST_NAME
from orbit_lite.actors.values.methods import Method
from orbit_lite.config import seconds_of
from orbit_lite.errors import ConfigurationError, ParseError, quote
from orbit_lite.model.records import QUEUED_RUN_DUES

#: The type of the queues' actors, whose keys are their names.
QUEUE_TYPE: Final = "orbit.Queue"
#: The attribute of a workflow that has its queue.
QUEUE: Final = "__orbit_queue__"
#: Priorities range from -MAX_PRIORITY to MAX_PRIORITY.
MAX_PRIORITY: Final = 2**31 - 1


@dataclass(frozen=True)
class Queue:
    """Cluster-wide concurrency and rate limits for workflow runs. A workflow uses them with `@workflow(queue=…)`.

    A run's key is the `queue_key` that you give to `launch`, such as a customer's id. All runs without a key count as
    one key. Raises ConfigurationError for an invalid limit.

    Attributes:
        concurrency: the maximum number of runs that have started, and have neither ended nor paused.
        concurrency_per_key: like `concurrency`, but counted separately for each key.
        rate: the maximum number of runs that start in a period, such as "100/1m".
        rate_per_key: like `rate`, but counted separately for each key.
    """

    name: str
    _: KW_ONLY
    concurrency: int | None = None
    concurrency_per_key: int | None = None
    rate: str | None = None
    rate_per_key: str | None = None

    def __post_init__(self) -> None:
        if type(self.name) is not str or not 0 < len(self.name) <= LONGEST_NAME or not self.name.isprintable():
            raise ConfigurationError(f"queue {self.name!r}: its name has 1 to {LONGEST_NAME} printable characters")
        for name in ("concurrency", "concurrency_per_key"):
            if (limit := getattr(self, name)) is not None and (type(limit) is not int or limit < 1):
                raise ConfigurationError(f"queue {self.name!r}: {name}={limit!r} must be a whole number from 1")
        for rate in (self.rate, self.rate_per_key):
            if rate is not None:
                read_rate(str(rate))


@lru_cache
def read_rate(rate: str) -> tuple[int, int]:
    """Parse a rate such as "100/1m" into its number of runs and its period in ms. Raises ConfigurationError."""
    count, _, period = rate.partition("/")
    with suppress(ValueError, ConfigurationError):
        seconds = seconds_of(f"1{period}" if period.isalpha() else period, "rate")
        if int(count) > 0 and 0 < seconds <= 366 * 86_400:
            return int(count), math.ceil(seconds * 1000)
    raise ConfigurationError(f'the rate {rate!r} must be a number of runs and a period of up to a year, as in "100/1m"')


def waiting_flag_time(workflow: Method) -> int:
    """Return the due time that all waiting flags of a workflow share.

    A waiting flag is a scheduled call that stands for a run which waits in a queue. Its due time is never reached, and
    only lets `audit` look up the waiting runs of one workflow.
    """
    return QUEUED_RUN_DUES[crc32(workflow.label.encode())]


def queue_of(method: Method | None) -> Queue | None:
    """Return the queue of a workflow, if it has one."""
    return None if method is None else getattr(method.function, QUEUE, None)


def place_of(key: object, priority: object) -> dict[str, Any]:
    """Validate a launch's `queue_key` and `priority`, and return them as a JSON dict. Raises OrbitError.

    A value that is None is left out.
    """
    place: dict[str, Any] = {}
    if key is not None:
        key = str(key) if isinstance(key, UUID) or type(key) is int else key
        if not isinstance(key, str) or len(key) > LONGEST_KEY:
            problem = f"must be a UUID, an integer, or text of up to {LONGEST_KEY:,} characters"
            raise ParseError(f"queue_key={quote(repr(key))}: {problem}")
        place["queue_key"] = json_copy(key, "queue_key")
    if priority is not None:
        if not isinstance(priority, int) or abs(priority) > MAX_PRIORITY:
            raise ParseError(f"priority={quote(repr(priority))}: must be a whole number within ±{MAX_PRIORITY:,}")
        place["priority"] = int(priority)
    return place


class Limits(TypedDict, total=False):
    """The name and limits of a `Queue`, as a dict that can be sent and saved.

    The dict is empty if no node's code has declared the queue.
    """

    name: str
    concurrency: int | None
    concurrency_per_key: int | None
    rate: str | None
    rate_per_key: str | None


def limits_of(queue: Queue) -> Limits:
    """Return a queue's name and limits as the dict that is sent and saved."""
    return cast(Limits, vars(queue))
