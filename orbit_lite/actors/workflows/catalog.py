"""Collects and checks the schedules and queues that a node's classes declare with `@workflow`.

Times are Unix milliseconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from hashlib import sha256
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.queues.declaring import Queue, queue_of
from orbit_lite.actors.scheduled.schedule import arguments_for, latest_time, moment_of, next_time, rule_of
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.declaring import SCHEDULE
from orbit_lite.config import Duration
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import AddressableReference, Int32Key, KeyKind

#: Begins the names of the tags in which a node lists the `version` of each of its schedules.
TAG: Final = "orbit-lite.schedules."
_PER_TAG: Final = 64
#: The key of the actor that has the runs, if its class takes no texts as keys.
_KEYS: Final[dict[object, Int32Key | int | None]] = {KeyKind.INT32: Int32Key(0), KeyKind.INT64: 0, KeyKind.NONE: None}


@dataclass(frozen=True, slots=True)
class Schedule:
    """When a periodic workflow runs, and on which actor.

    Attributes:
        rule: a cron expression or an interval, in the form that `next_time` reads.
        zone: the time zone of the cron expression.
    """

    actor: AddressableReference
    method: Method
    rule: str
    zone: tzinfo

    @classmethod
    def of(cls, method: Method, key: KeyKind | None, every: Duration | None, zone: str | None) -> Schedule:
        """Create the schedule that `@workflow(every=…, zone=…)` declares. Raises ConfigurationError if it is invalid.

        Args:
            key: the type of key that actors of the workflow's class have. All runs of the schedule take place on one
                actor, which has a fixed key of this type.
        """
        actor = AddressableReference.of(method.owner, _KEYS.get(key, "schedule"))
        try:
            schedule = cls(actor, method, rule_of(every or ""), _zone_of(zone))
            due = schedule.next(0, 0)
        except OrbitError as error:
            raise ConfigurationError(f"the schedule of {method.label}: {error.message}") from error
        try:
            schedule.run_at(due)
        except OrbitError as error:
            raise ConfigurationError(f"{method.label} has a schedule: it takes `due: datetime` or nothing") from error
        return schedule

    @property
    def version(self) -> str:
        """A digest of the schedule's workflow, rule and time zone, which changes when any of them does."""
        return sha256(f"{self.method.label} {self.rule} {self.zone}".encode()).hexdigest()[:12]

    def next(self, due: int, now: int) -> int:
        """Return the first scheduled time that is later than both `due` and `now`."""
        return next_time(self.rule, due, now, self.zone)

    def latest(self, due: int, now: int) -> int:
        """Return the last scheduled time between `due` and `now`, however many times were missed in between."""
        return latest_time(self.rule, due, now, self.zone)

    def run_at(self, due: int) -> tuple[str, str]:
        """Return the id and the JSON arguments of the run that is scheduled for the time `due`."""
        moment = moment_of(due, self.zone)
        id = f"{self.method.name}@{moment.isoformat(timespec='seconds')}"
        return id, arguments_for(self.method, [moment] if self.method.most else [])


def _zone_of(name: str | None) -> tzinfo:
    if name is None or name == "UTC":
        return UTC
    if name == "localtime":
        raise ConfigurationError("zone='localtime' may differ between nodes: name the zone")
    try:
        return ZoneInfo(name)
    except (LookupError, ValueError, TypeError, OSError) as error:
        if not available_timezones():
            raise ConfigurationError(f"zone={name!r}: this machine knows no zones: pip install tzdata") from error
        raise ConfigurationError(f"zone={name!r}: must be the name of a zone, such as 'Europe/Berlin'") from error


def schedule_tags(schedules: Iterable[Schedule]) -> dict[str, str]:
    """Return the node tags that announce the versions of these schedules to the other nodes."""
    versions = [schedule.version for schedule in schedules]
    return {f"{TAG}{at}": " ".join(versions[at : at + _PER_TAG]) for at in range(0, len(versions), _PER_TAG)}


@dataclass(eq=False, repr=False, slots=True)
class WorkflowCatalog:
    """The schedules and queues of all actor types that one node hosts. The node's `ActorRegistry` adds to it."""

    schedules: list[Schedule] = field(default_factory=list)
    #: The queues, by name.
    queues: dict[str, Queue] = field(default_factory=dict)
    #: By type with workflows, the digest of the program that has registered it; see `note_programs`.
    programs: dict[str, str] = field(default_factory=dict)

    def declared_by(self, actor_type: ActorDefinition) -> tuple[list[Schedule], dict[str, Queue]]:
        """Collect the schedules and queues of an actor type that is being registered, without changing the catalog.

        Returns:
            The type's schedules; and the catalog's queues together with the type's queues, by name.

        Raises:
            ConfigurationError: a schedule is invalid, or one queue is declared with different limits.
        """
        schedules = []
        for method in actor_type.methods.values():
            declaration = getattr(method.function, SCHEDULE, None)
            if declaration:
                schedules.append(Schedule.of(method, actor_type.key, *declaration))
        queues = dict(self.queues)
        for queue in filter(None, map(queue_of, actor_type.methods.values())):
            earlier = queues.setdefault(queue.name, queue)
            if earlier != queue:
                raise ConfigurationError(f"one queue is declared with different limits: {earlier} and {queue}")
        return schedules, queues
