"""Saves and loads a state without an actor."""

import json
from dataclasses import make_dataclass

from orbit_lite.actors.state import state_type
from orbit_lite.actors.values.record import with_stamp


def states_of(cls, *upgrades):
    return state_type(make_dataclass("Holder", [("state", cls)], init=False), upgrades)


def record_of(fields, stamp=""):
    return with_stamp(json.dumps(fields, separators=(",", ":")).encode(), stamp)
