"""The server, the calls that it serves, and the limits on its memory and time."""

from orbit_lite import _lazy

_lazy.offer(__name__)
