"""The records of durable actors: their data on disk and in the cluster's log.

`Journal` writes the changes of this node's actors into the log. `RecordsMachine` applies the log on every node. A node
without consensus has a log of its own, `LoneLog`. The package `postgres` replaces both log and machine with a database.
"""

from orbit_lite.durable._deliveries import Deliveries
from orbit_lite.durable._journal import Journal
from orbit_lite.durable._lone import LoneLog
from orbit_lite.durable._machine import ACTORS, RecordsMachine
from orbit_lite.records.administration import RecordsAdministration
from orbit_lite.two_phase._holds import ActorResource, HoldingJournal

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
