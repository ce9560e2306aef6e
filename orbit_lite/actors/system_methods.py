"""Tells the lower layers how to treat *system methods*: the methods that the library adds to actors for workflows.

Such a method has a "$" in its name, which no method of a class has. A node must judge a call by that name alone, since
it may forward the call without knowing the actor's class.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

#: A scheduled call of this method is never made. It stays parked, with its argument as the problem, for an operator.
CHECK: Final = "$check"


@dataclass(frozen=True, slots=True)
class SystemMethods:
    """Tells from its name what a *system method* does: a method that the library adds to actors for workflows.

    Such a method starts, continues, awaits or stops saved work, such as a workflow run.
    """

    #: The names of the methods by which nodes drive accepted work.
    driving: frozenset[str] = frozenset()
    #: The suffixes of the methods that only wait for the end of accepted work, for any time.
    waiting: tuple[str, ...] = ()
    #: The suffixes of the methods that bring new work to accept.
    starting: tuple[str, ...] = ()
    #: The suffixes of the methods that stop accepted work.
    stopping: tuple[str, ...] = ()
    #: Begins the arguments of a driving call that only wraps a call of a user's method.
    wrapping: str = "\0"
    #: The actor types that have only system methods, and run none of the user's code.
    built_in_types: frozenset[str] = frozenset()

    def only_waits(self, method: str) -> bool:
        """Return whether the method with this name only waits for the end of saved work, such as a workflow run."""
        return method.endswith(self.waiting)

    def serves_accepted_work(self, method: str) -> bool:
        """Return whether the method with this name continues, awaits or stops work that is saved, such as a run.

        A call of such a method adds no new work, so even a full mailbox must take it.
        """
        return method in self.driving or method.endswith(self.waiting + self.stopping)
