"""The queries of `find`, which look up saved actors by the fields of their states."""

from orbit_lite import _lazy

_lazy.offer(__name__)
