"""Indexes on the fields of actors' states: the keys that each commit carries, and how a new index is filled."""
