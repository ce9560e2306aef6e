"""The verbs that configure, run and probe one node."""
