"""Scenarios of what operators do and watch: backups, exports, commands, memory and disk."""
