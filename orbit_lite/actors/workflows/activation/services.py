"""Bundles this package's helper objects, so that an activation can pass them around as one value."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_lite.actors.workflows.activation.halting import Halting
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.inbox import Inbox
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.activation.receipts import Receipts
from orbit_lite.actors.workflows.activation.stops import Stops
from orbit_lite.actors.workflows.activation.waiters import Waiters


@dataclass(slots=True)
class Services:
    """The helper objects that all runs of one active actor share. `control.actor_runs` creates them."""

    host: RunHost
    inbox: Inbox
    queueing: Queueing
    waiters: Waiters
    halting: Halting
    receipts: Receipts
    stops: Stops
