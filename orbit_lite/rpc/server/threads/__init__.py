"""Handlers that block: the decorator `in_thread`, the jobs of a call, and the threads of a server.

`decorator` makes a `Job`, which `server_threads` gives to a `pool`, and `job` runs on a thread. At the call's end,
`call_jobs` closes its generators.
"""
