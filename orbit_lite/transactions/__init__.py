"""The public names of two-phase commit. Its code is in `orbit_lite.two_phase`."""

from orbit_lite.two_phase._conductor import CommitOwn
from orbit_lite.two_phase._driver import TwoPhaseCommit
from orbit_lite.two_phase._ledger import DECISIONS
from orbit_lite.two_phase._machine import DecisionMachine
from orbit_lite.two_phase._ports import Resource, TransactionLog

__all__ = ["DECISIONS", "CommitOwn", "DecisionMachine", "Resource", "TransactionLog", "TwoPhaseCommit"]
