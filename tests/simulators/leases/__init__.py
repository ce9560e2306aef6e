"""Simulates the leases of the replicated directory: its real code on the real core of Raft, with drifting clocks."""

from tests.simulators.leases.run import LEASE_EFFECTS, LEASE_RULES, run_leases

__all__ = ["LEASE_EFFECTS", "LEASE_RULES", "run_leases"]
