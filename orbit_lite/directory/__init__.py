"""The directories of a cluster, which know its members and where actors live: one for each way to find that out."""

from orbit_lite import _lazy
from orbit_lite.directory.announced.directory import AnnouncedDirectory
from orbit_lite.directory.announced.table import MemberTable, Observation
from orbit_lite.directory.placement import Placement
from orbit_lite.directory.replicated.directory import NodeSuperseded, PlacementUnavailable, ReplicatedDirectory
from orbit_lite.directory.replicated.machine import DirectoryMachine, NodeChange, NodeFull, PlacementChange, Resync
from orbit_lite.directory.watch import Watch

__all__ = [
    "AnnouncedDirectory",
    "DirectoryMachine",
    "MemberTable",
    "NodeChange",
    "NodeFull",
    "NodeSuperseded",
    "Observation",
    "Placement",
    "PlacementChange",
    "PlacementUnavailable",
    "ReplicatedDirectory",
    "Resync",
    "Watch",
]


_lazy.offer(__name__)
