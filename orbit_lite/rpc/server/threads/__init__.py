"""Handlers that block: the decorator `in_thread`, the jobs of a call, and the threads of a server."""
