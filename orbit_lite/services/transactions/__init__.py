"""The RPCs of transactions among actors, and of two-phase commit."""

from orbit_lite import _lazy

_lazy.offer(__name__)
