"""Two-phase commit with participants outside the cluster's log: databases, other clusters and Orbit-RS.

A transaction inside the cluster commits as one entry of the log, which outside participants cannot share. So they need
two-phase commit. Its decisions are entries of the log, so a dead coordinator blocks nobody.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.transactions.driver import TwoPhaseCommit as TwoPhaseCommit
    from orbit_lite.transactions.ports import Resource as Resource

_lazy.offer(__name__)
