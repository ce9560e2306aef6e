"""The directory of a cluster with consensus: a state machine that all members replicate."""

from orbit_lite import _lazy

_lazy.offer(__name__)
