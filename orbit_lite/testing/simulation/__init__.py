"""Whole Raft clusters in virtual time. A seed gives one run, repeatable to the last message.

    report = Simulation(seed, nodes=3, state_machine=MyMachine, workload=MyWorkload()).run()
    assert report.ok, report.problem

The consensus core is the real one; time, network, disks and clients are simulated. Every rule of Raft (`RULES`) is
checked after every step, and the clients' history is checked for linearizability at the end.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.testing.simulation.batch import Summary as Summary
    from orbit_lite.testing.simulation.batch import explain as explain
    from orbit_lite.testing.simulation.batch import run_seed as run_seed
    from orbit_lite.testing.simulation.batch import run_seeds as run_seeds
    from orbit_lite.testing.simulation.invariants import RULES as RULES
    from orbit_lite.testing.simulation.kernel.driver import Action as Action
    from orbit_lite.testing.simulation.kernel.driver import Plan as Plan
    from orbit_lite.testing.simulation.kernel.driver import Report as Report
    from orbit_lite.testing.simulation.linearizability import ILLEGAL as ILLEGAL
    from orbit_lite.testing.simulation.linearizability import Call as Call
    from orbit_lite.testing.simulation.linearizability import Model as Model
    from orbit_lite.testing.simulation.linearizability import Verdict as Verdict
    from orbit_lite.testing.simulation.linearizability import check_linearizability as check_linearizability
    from orbit_lite.testing.simulation.machine import KeyValueMachine as KeyValueMachine
    from orbit_lite.testing.simulation.machine import KeyValueOperation as KeyValueOperation
    from orbit_lite.testing.simulation.machine import KeyValueWorkload as KeyValueWorkload
    from orbit_lite.testing.simulation.machine import Workload as Workload
    from orbit_lite.testing.simulation.run import Simulation as Simulation
    from orbit_lite.testing.simulation.simulation_config import KINDS as KINDS
    from orbit_lite.testing.simulation.simulation_config import SimulationConfig as SimulationConfig

_lazy.offer(__name__)
