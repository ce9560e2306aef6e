"""The record of a call."""

from dataclasses import dataclass, field
from typing import Any

from orbit_lite.rpc.method import Method
from orbit_lite.testing.check.names import Name

OK = "OK"
NO_ANSWER = "no answer"


@dataclass(eq=False)
class Call:
    """A call, and what came of it.

    Attributes:
        service: the class that serves the method.
        method: the method that is called.
        requests: one request, or the requests of a stream.
        sent: the names in the requests.
        known: the part of `sent` that `known=` has given.
        replies: the replies that the check has read.
        status: the name of the gRPC status, or `NO_ANSWER`. An open stream with a reply counts as `OK`.
        is_cut: whether the check has left before the call ended.
        fault: the headline of the bug that the call has met, or "". All calls that meet one bug have the same text.
        detail: the text of the bug's exception.
        introduced: the names that no earlier call has shown. Only an accepted call has any.
        issued: the introduced names that the service has chosen, each with its path in `replies`, such as `[0].id`.
        is_repeat: whether the call repeats an accepted call, as a variation or to prepare for variations.
        varied_field: the path of the field that a variation has changed, or "" for any other call.
    """

    service: type
    method: Method
    requests: list[Any]
    sent: set[Name]
    known: set[Name]
    replies: list[Any] = field(default_factory=list)
    status: str = NO_ANSWER
    is_cut: bool = False
    fault: str = ""
    detail: str = ""
    introduced: set[Name] = field(default_factory=set)
    issued: dict[Name, str] = field(default_factory=dict)
    is_repeat: bool = False
    varied_field: str = ""

    @property
    def is_accepted(self) -> bool:
        """Whether the service has answered OK."""
        return self.status == OK

    @property
    def is_refused(self) -> bool:
        """Whether the service has answered with an error on purpose."""
        return self.status not in (OK, NO_ANSWER) and not self.fault
