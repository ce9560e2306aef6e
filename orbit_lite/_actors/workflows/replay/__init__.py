"""Runs a workflow's own code against the saved steps of a run. It does no I/O."""

from orbit_lite import _lazy

_lazy.offer(__name__)  # most clients need none of the modules
