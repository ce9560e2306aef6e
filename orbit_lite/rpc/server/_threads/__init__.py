"""Handlers that block: the decorator `in_thread`, the work of one call, and the threads of a server."""
