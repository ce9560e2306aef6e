"""The commands that take, verify and restore backups, and those for the store of a stopped node."""
