"""Indexes of states: the keys that each commit carries, and how a new index is filled."""
