"""Backups: how they are taken, follow a cluster, keep its keys, and are restored."""

__all__: list[str] = []
