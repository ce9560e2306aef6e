"""A directory tells a node who the cluster's members are, and on which node each actor runs (its *home*).

There is one directory for each way to find that out:

    announced/    without consensus: nodes announce themselves, and each computes the same home for an actor
    replicated/   with consensus: the members agree on everything in the Raft log
    etcd/         the members and the owners of partitions are keys in etcd, and the owners keep the homes in memory
    postgres/     the same keys in PostgreSQL

Each directory also knows which nodes host which types of actors. All but the announced directory give an actor one home
at a time. In the announced directory, two nodes may disagree for a moment while a node joins or leaves.

`Wiring` chooses the directory when the node is created. Calls, actors and transactions see only the protocol
`Directory`, and never ask which kind it is.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.directory.placement import Placement as Placement
    from orbit_lite.directory.replicated.directory import PlacementUnavailable as PlacementUnavailable
    from orbit_lite.directory.replicated.machine import NodeChange as NodeChange
    from orbit_lite.directory.replicated.machine import NodeFull as NodeFull
    from orbit_lite.directory.replicated.machine import PlacementChange as PlacementChange
    from orbit_lite.directory.replicated.machine import Resync as Resync
    from orbit_lite.directory.replicated.registration import NodeSuperseded as NodeSuperseded
    from orbit_lite.directory.watch import Watch as Watch

_lazy.offer(__name__)
