"""Scenarios of consensus, the directory and failovers."""
