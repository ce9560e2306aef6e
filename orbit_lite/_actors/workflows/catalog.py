"""What the classes of a node declare by `@workflow`: schedules and queues. Times are Unix milliseconds."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from hashlib import sha256
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from orbit_lite._actors.definition import ActorDefinition
from orbit_lite._actors.queues.declaring import Queue, queue_of
from orbit_lite._actors.scheduled.schedule import arguments_for, latest_time, moment_of, next_time, rule_of
from orbit_lite._actors.workflows.declaring import SCHEDULE
from orbit_lite._values.methods import Method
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
    """When a workflow runs, and on which actor. rule: as `next_time` reads it."""

    actor: AddressableReference
    method: Method
    rule: str
    zone: tzinfo

    @classmethod
    def of(cls, method: Method, key: KeyKind | None, every: Duration | None, zone: str | None) -> Schedule:
        """Check what a workflow declares. Raises ConfigurationError."""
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
        """A digest of its workflow, its rule and its zone."""
        return sha256(f"{self.method.label} {self.rule} {self.zone}".encode()).hexdigest()[:12]

    def next(self, due: int, now: int) -> int:
        """Return its first time after `due` and `now`."""
        return next_time(self.rule, due, now, self.zone)

    def latest(self, due: int, now: int) -> int:
        """Return its last time from `due` to `now`, however many lie between."""
        return latest_time(self.rule, due, now, self.zone)

    def run_at(self, due: int) -> tuple[str, str]:
        """Return the id and the arguments of the run for a time."""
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
    """Return the tags of a node that has these schedules."""
    versions = [schedule.version for schedule in schedules]
    return {f"{TAG}{at}": " ".join(versions[at : at + _PER_TAG]) for at in range(0, len(versions), _PER_TAG)}


@dataclass(eq=False, repr=False, slots=True)
class WorkflowCatalog:
    """The declarations of all types that one node hosts. Its `ActorRegistry` adds to them in place."""

    schedules: list[Schedule] = field(default_factory=list)
    #: By their names.
    queues: dict[str, Queue] = field(default_factory=dict)
    #: By type with workflows, the digest of the program that has registered it; see `note_programs`.
    programs: dict[str, str] = field(default_factory=dict)

    def declared_by(self, actor_type: ActorDefinition) -> tuple[list[Schedule], dict[str, Queue]]:
        """Return the schedules of a new type, and all queues with its own. Raises ConfigurationError."""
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
