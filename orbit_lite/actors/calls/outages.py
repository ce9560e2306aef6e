"""Distinguishes the failures that an outage of the database has caused from the failures of the program.

A request has *met an outage* if the cluster has failed it, or its time has run out, while its node's database failed or
did not answer. The node notes that on the request's error, on the method that has made the request, and on the step or
scheduled call behind both. If that method then fails, its own error has met the outage too, whatever its code has
raised. Replies carry the note to other nodes. So it reaches a step or a scheduled call from any depth.

A request that a stopping node has refused or cut off counts the same. See `patience` for the requests of jobs.

A node assumes an outage while its statements fail or take over half a second. A step's `timeout=` counts against its
retries if it ends before a called node reports that it alone has lost the database. A method that raises because of the
outage stores no result for its idempotency key. A node failure within 30 s of the outage does not count towards the ten
interruptions that pause a run.
"""

from __future__ import annotations

from collections.abc import Collection
from time import monotonic
from typing import Protocol

from orbit_lite.actors.backlog.waits import current_waits
from orbit_lite.actors.call import current_call
from orbit_lite.actors.model.refusals import is_refused_class
from orbit_lite.actors.patience import current_tries
from orbit_lite.actors.turns.unserved import as_received, uninterrupted
from orbit_lite.errors import (
    DrainingError,
    Executed,
    InvocationFailed,
    OrbitError,
    UniqueViolation,
    has_met_outage,
    mark_outage,
)
from orbit_lite.model import AddressableReference


class Database(Protocol):
    """An external database that stores the actors, as seen by the code that runs calls.

    Calls must know of two problems that the cluster's own Raft log does not have. The database may fail while this node
    keeps working. And it may serve *strangers*: running nodes that use the same actor records, but are not members of
    this node's cluster.
    """

    @property
    def last_outage(self) -> float:
        """The last `time.monotonic` at which the database failed this node or kept it waiting; -inf if it never did."""

    @property
    def has_strangers(self) -> bool:
        """Whether a node that is not a member of this cluster has recently used the same actor records."""

    @property
    def sole_period(self) -> int:
        """The number of the present period in which only this cluster uses the actor records; 0 if others do, too."""

    async def runs_of_strangers(self, actor: AddressableReference) -> Collection[str]:
        """Return the ids of the actor's runs that nodes outside this cluster execute now. Raises OrbitError."""


def had_outage(database: Database | None, seconds: float) -> bool:
    """Return whether the node has a database that had an outage within the last `seconds`."""
    return database is not None and database.last_outage >= monotonic() - seconds


def note_failure(database: Database | None, error: BaseException, began: float, *, has_met: bool = False) -> None:
    """Check whether an outage of the database has made a request fail, and if so, record that.

    The outage is recorded on the error, on the actor call that made the request, and on the step or scheduled call
    that is running. So they can tell an outage from a failure of the program.

    Args:
        database: the node's database, if it has one.
        error: the exception of the request, which may be a CancelledError.
        began: the `time.monotonic` of the request's start.
        has_met: an outage is already known to have affected the method that served the request.
    """
    error = as_received(uninterrupted(error))
    waits = current_waits.get()
    if waits is not None and not is_answer(error):
        waits.has_failed_request = True
    tries = current_tries.get()
    if tries is not None and is_refused_class(error):
        tries.has_met_outage = True  # a job's transaction waits for the next deploy, as its plain call does
    has_met = has_met or isinstance(error, DrainingError)
    is_during_outage = database is not None and database.last_outage >= began
    if not (has_met or has_met_outage(error) or (is_during_outage and not is_answer(error))):
        return
    if isinstance(error, OrbitError):
        mark_outage(error)
    caller = current_call.get()
    if caller is not None:
        caller.has_met_outage = True
    if tries is not None:  # the request is made again, so the step need not be
        tries.has_met_outage = True
    elif waits is not None:
        waits.has_met_outage = True


def is_answer(error: BaseException) -> bool:
    """Return whether an error comes from the program's own code or data, and not from a failure of the cluster."""
    error = as_received(error)
    if isinstance(error, InvocationFailed):
        return error.executed is not Executed.NO
    if isinstance(error, UniqueViolation):
        return True
    return isinstance(error, Exception) and not isinstance(error, OrbitError)
