"""Whole clusters of durable actors in virtual time: a bank whose nodes die while its customers move money.

    report = run_bank(seed)
    assert report.ok, report.problem

Between the simulated network and the simulated log runs the code that ships: actors, records, transactions, two-phase
commit and scheduled calls. `BANK_RULES` are checked after every entry of the log, and at the end.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.node.testing.simulation.actors.rules import BANK_RULES as BANK_RULES
    from orbit_lite.node.testing.simulation.actors.run import BANK_FAULTS as BANK_FAULTS
    from orbit_lite.node.testing.simulation.actors.run import run_bank as run_bank

_lazy.offer(__name__)
