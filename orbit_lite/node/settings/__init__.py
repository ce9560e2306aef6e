"""A node's settings: what they are, how they are loaded, and the identity and modules that they name."""

from orbit_lite import _lazy

_lazy.offer(__name__)
