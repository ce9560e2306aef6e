"""Random programs on a simulated cluster: the guarantees must hold for whatever people write with asyncio.

`steps` draws the programs, `interpreter` runs them, `history` notes what they saw, and `oracle` says from that alone
which of their changes must be saved, and which must not.
"""
