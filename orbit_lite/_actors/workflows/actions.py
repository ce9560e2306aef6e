"""The part of `messages` that every node needs, also one without workflows of its own."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from orbit_lite.model import Json


class Action(StrEnum):
    """What somebody wants of a run that exists."""

    STATUS = "status"
    WAIT = "wait"
    CANCEL = "cancel"
    TERMINATE = "terminate"
    RESUME = "resume"
    RETRY = "retry"
    FORCE_RETRY = "force"

    @property
    def is_stop(self) -> bool:
        """Whether it must reach the run's descendants, too."""
        return self in (Action.CANCEL, Action.TERMINATE)


@dataclass(slots=True)
class RunRequest:
    """See or steer a run.

    Attributes:
        launcher: the run must have been launched by the caller of this name.
        is_repeat: the caller has made this request before, and only waits for its effect.
    """

    action: Action
    run_id: str
    launcher: str | None = None
    is_repeat: bool = False


def operator_arguments(request: RunRequest) -> list[Json]:
    """Return the arguments of WORKFLOW for a request, which then needs no name of a workflow."""
    arguments: list[Json] = [str(request.action), request.run_id]
    return [*arguments, True] if request.is_repeat else arguments


class ScheduleState(NamedTuple):
    """How far a schedule has come: the version of its rule, and its next time."""

    version: str
    due: int


def operation_in(arguments: str) -> str:
    """Return the first of the arguments of WORKFLOW, without parsing the others, which may have 900 KB."""
    operation = re.match(r'\[\s*"(\w+)"', arguments)
    return "" if operation is None else operation[1]
