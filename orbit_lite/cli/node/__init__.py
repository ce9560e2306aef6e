"""The commands that configure, run and probe one node."""
