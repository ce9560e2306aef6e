"""The public names for the records of durable actors. Their code is in `durable`, `two_phase` and `admin`."""

from orbit_lite.admin._records import RecordsAdministration
from orbit_lite.durable._deliveries import Deliveries
from orbit_lite.durable._journal import Journal
from orbit_lite.durable._lone import LoneLog
from orbit_lite.durable._machine import ACTORS, RecordsMachine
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
