"""What the command `actors` runs: workflows for every fifth seed, else the bank (even) or programs (odd)."""

from __future__ import annotations

from typing import Any

from orbit_lite.testing.simulation.kernel.driver import Report
from tests.simulators.actors.programs.run import PROGRAM_EFFECTS, PROGRAM_RULES, run_programs
from tests.simulators.actors.rules import BANK_RULES
from tests.simulators.actors.run import BANK_FAULTS, run_bank
from tests.simulators.actors.workflows.bursts import BURST_RULES, run_bursts
from tests.simulators.actors.workflows.model import WORKFLOW_RULES
from tests.simulators.actors.workflows.run import WORKFLOW_EFFECTS, run_workflows

ACTOR_RULES = BANK_RULES | PROGRAM_RULES | WORKFLOW_RULES | BURST_RULES
#: The faults and effects that a batch should have.
ACTOR_EFFECTS = (*BANK_FAULTS, *PROGRAM_EFFECTS, *WORKFLOW_EFFECTS)


def run_actors(seed: int, nodes: int | None = None, **options: Any) -> Report:
    """Run the actor simulation that this seed selects, and return the report. `run_bank` describes the options."""
    if seed % 50 == 44:
        return run_bursts(seed, nodes, **options)
    run = run_workflows if seed % 5 == 4 else run_programs if seed % 2 else run_bank
    return run(seed, nodes, **options)
