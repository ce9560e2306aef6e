"""Simulates the directory on etcd: its real code, tasks and timers included, on an etcd and a network in memory."""

from orbit_lite.node.testing.simulation.directory.fleet import Phase, run_fleet
from orbit_lite.node.testing.simulation.directory.run import DIRECTORY_FAULTS, DIRECTORY_RULES, run_directory

__all__ = ["DIRECTORY_FAULTS", "DIRECTORY_RULES", "Phase", "run_directory", "run_fleet"]
