"""Finds what is wrong with a cluster, and says how to fix it."""
