"""Indexes on the states of actors, and the queries that find actors by them."""

from orbit_lite import _lazy

_lazy.offer(__name__)
