"""Classifies why a scheduled call has failed, from the only evidence in the store: its message, `problem`.

Earlier releases have saved these sentences and still read them, so their beginnings are part of the stored format. No
other module looks into them, except that `crashes` has a beginning of its own.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Final

from orbit_lite.errors import InvocationFailed, OrbitError

#: Characters of an error that are saved.
_MAX_ERROR: Final = 500
#: Stands before the error of a driver whose receiver's class no node has.
_NO_HOST: Final = "no node hosts "
#: Begins the message of `InvocationFailed.of`. The name of a type has no colon, unlike that of an actor.
_METHOD_FAILED: Final = re.compile(r"\S+ on [^:]+ - ")


class CallProblem(Enum):
    """How the last attempt of a scheduled call has ended."""

    #: No attempt has failed.
    NONE = auto()
    #: Its receiver has refused it, or its method has raised.
    FAILED = auto()
    #: It is a driver, and no node has its receiver's class.
    NO_HOST = auto()
    #: Any other text.
    OTHER = auto()

    @property
    def needs_deploy(self) -> bool:
        """Whether only a deploy of other code can fix the failure, so that waiting for a retry is futile."""
        return self in (CallProblem.FAILED, CallProblem.NO_HOST)

    @property
    def is_unanswered(self) -> bool:
        """Whether the scheduled call's last attempt has failed, and the called actor may never have replied to it."""
        return self in (CallProblem.NO_HOST, CallProblem.OTHER)


def read_problem(problem: str) -> CallProblem:
    """Classify the error text that was saved for a scheduled call's last attempt."""
    if not problem:
        return CallProblem.NONE
    if problem.startswith(InvocationFailed.prefix) or _METHOD_FAILED.match(problem):
        return CallProblem.FAILED
    if problem.startswith(_NO_HOST):
        return CallProblem.NO_HOST
    return CallProblem.OTHER


def write_problem(error: OrbitError, *, has_no_host: bool) -> str:
    """Return the error text to save for a failed attempt at a scheduled call. `read_problem` classifies that text."""
    problem = str(error)[:_MAX_ERROR]
    return _NO_HOST + problem if has_no_host else problem
