"""Raft as a state machine: messages and time go in, duties come out. Touches no clock, socket or file."""

from orbit_lite import _lazy

_lazy.offer(__name__)
