"""Writes whose outcome shows which `max_sessions` is in force."""

from contextlib import suppress

from orbit_lite.raft import SessionForgotten

#: What `write_with_a_forgotten_client` applies under a limit of 2. A limit of 1 refuses "x2", and 3 applies "y2".
APPLIED = [b"x1", b"y1", b"x2", b"z1"]


async def write_with_a_forgotten_client(node):
    for client, seq in ("x", 1), ("y", 1), ("x", 2), ("z", 1), ("y", 2):
        with suppress(SessionForgotten):
            await node.propose("log", f"{client}{seq}".encode(), client=client, seq=seq, since=1)
