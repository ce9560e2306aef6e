"""Two-phase commit with participants outside the cluster's log."""

from orbit_lite.transactions.conductor import CommitOwn
from orbit_lite.transactions.driver import TwoPhaseCommit
from orbit_lite.transactions.ledger import DECISIONS
from orbit_lite.transactions.machine import DecisionMachine
from orbit_lite.transactions.ports import Resource, TransactionLog

__all__ = ["DECISIONS", "CommitOwn", "DecisionMachine", "Resource", "TransactionLog", "TwoPhaseCommit"]
