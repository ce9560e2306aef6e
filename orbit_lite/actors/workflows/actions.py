"""The requests to inspect or control a run. They are apart from `messages`, since nodes without workflows need them."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from orbit_lite.model import Json


class Action(StrEnum):
    """An operation that a caller or an operator requests on an existing workflow run."""

    STATUS = "status"
    WAIT = "wait"
    CANCEL = "cancel"
    TERMINATE = "terminate"
    RESUME = "resume"
    RETRY = "retry"
    FORCE_RETRY = "force"

    @property
    def is_stop(self) -> bool:
        """Whether the action cancels or terminates the run, and so must reach the run's descendants, too."""
        return self in (Action.CANCEL, Action.TERMINATE)


@dataclass(slots=True)
class RunRequest:
    """A request to inspect or control one workflow run.

    Attributes:
        launcher: if set, the request is refused unless the caller with this name has launched the run.
        is_repeat: whether the sender has made this request before, and now only waits for its effect.
    """

    action: Action
    run_id: str
    launcher: str | None = None
    is_repeat: bool = False


def operator_arguments(request: RunRequest) -> list[Json]:
    """Encode a request about a run as the arguments of the actor's system method WORKFLOW.

    In this form, the sender need not know the name of the run's workflow.
    """
    arguments: list[Json] = [str(request.action), request.run_id]
    return [*arguments, True] if request.is_repeat else arguments


class ScheduleState(NamedTuple):
    """The saved progress of a workflow's schedule.

    Attributes:
        version: a digest of the schedule's workflow, rule and time zone.
        due: the time of the next run, in Unix milliseconds.
    """

    version: str
    due: int


def operation_in(arguments: str) -> str:
    """Return the operation's name, which is the first item in the JSON arguments of a call of WORKFLOW, or "".

    The other arguments are not parsed, since they may have 900 KB.
    """
    operation = re.match(r'\[\s*"(\w+)"', arguments)
    return "" if operation is None else operation[1]
