"""Actor calls between processes: over `orbit.lite.Actors`, or on the stream of Orbit-RS."""

from orbit_lite import _lazy

_lazy.offer(__name__)
