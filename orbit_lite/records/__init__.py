"""The records of durable actors: their data on disk and in the cluster's log.

`Journal` writes the changes of this node's actors into the log. `RecordsMachine` applies the log on every node. A node
without consensus has a log of its own, `LoneLog`. The package `postgres` replaces both log and machine with a database.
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
