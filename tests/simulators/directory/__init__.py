"""Simulates the directory on etcd: its real code, tasks and timers included, on an etcd and a network in memory."""

from tests.simulators.directory.fleet import Phase, run_fleet
from tests.simulators.directory.run import DIRECTORY_FAULTS, DIRECTORY_RULES, run_directory

__all__ = ["DIRECTORY_FAULTS", "DIRECTORY_RULES", "Phase", "run_directory", "run_fleet"]
