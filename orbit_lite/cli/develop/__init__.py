"""The commands that need no cluster: a developer's tools, and the program's version."""
