"""The records of durable actors: what the cluster keeps of them, on disk and in its log.

`Journal` brings the changes of this node's actors into the log. `RecordsMachine` applies the log on every node. A node
without consensus has a log of its own, `LoneLog`. The package `postgres` has a database take the place of both log and
machine.
"""

from orbit_lite.records.administration import RecordsAdministration
from orbit_lite.records.deliveries import Deliveries
from orbit_lite.records.holds import ActorResource, HoldingJournal
from orbit_lite.records.journal import Journal
from orbit_lite.records.lone import LoneLog
from orbit_lite.records.machine import ACTORS, RecordsMachine

__all__ = [
    "ACTORS",
    "ActorResource",
    "Deliveries",
    "HoldingJournal",
    "Journal",
    "LoneLog",
    "RecordsAdministration",
    "RecordsMachine",
]
