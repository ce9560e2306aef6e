"""The directories of a cluster, which know its members and where actors live: one for each way to find that out."""

from typing import TYPE_CHECKING

from orbit_lite import _lazy

if TYPE_CHECKING:
    from orbit_lite.directory.announced.directory import AnnouncedDirectory as AnnouncedDirectory
    from orbit_lite.directory.announced.table import MemberTable as MemberTable
    from orbit_lite.directory.announced.table import Observation as Observation
    from orbit_lite.directory.placement import Placement as Placement
    from orbit_lite.directory.replicated.directory import NodeSuperseded as NodeSuperseded
    from orbit_lite.directory.replicated.directory import PlacementUnavailable as PlacementUnavailable
    from orbit_lite.directory.replicated.directory import ReplicatedDirectory as ReplicatedDirectory
    from orbit_lite.directory.replicated.machine import DirectoryMachine as DirectoryMachine
    from orbit_lite.directory.replicated.machine import NodeChange as NodeChange
    from orbit_lite.directory.replicated.machine import NodeFull as NodeFull
    from orbit_lite.directory.replicated.machine import PlacementChange as PlacementChange
    from orbit_lite.directory.replicated.machine import Resync as Resync
    from orbit_lite.directory.watch import Watch as Watch

_lazy.offer(
    __name__,
    {
        "orbit_lite.directory.announced.directory": "AnnouncedDirectory",
        "orbit_lite.directory.announced.table": "MemberTable Observation",
        "orbit_lite.directory.placement": "Placement",
        "orbit_lite.directory.replicated.directory": "NodeSuperseded PlacementUnavailable ReplicatedDirectory",
        "orbit_lite.directory.replicated.machine": "DirectoryMachine NodeChange NodeFull PlacementChange Resync",
        "orbit_lite.directory.watch": "Watch",
    },
)
