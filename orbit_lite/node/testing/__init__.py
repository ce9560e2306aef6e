"""Nodes and clusters in memory, for users' tests. `orbit_lite.testing` exports their names."""
