"""The public names for the records of durable actors. Their code is in `_store` and its users."""

from orbit_lite import _lazy
from orbit_lite._actors.workflows.deliveries import Deliveries
from orbit_lite._admin.data.records import RecordsAdministration
from orbit_lite._store.journal import Journal
from orbit_lite._store.machine import ACTORS, LoneLog, RecordsMachine
from orbit_lite._two_phase.holds import ActorResource, HoldingJournal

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

_lazy.offer(__name__)
