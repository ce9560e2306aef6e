"""Stands in for consensus below the record of certificates."""

import asyncio

from orbit_lite.node.security.record import MACHINE, SecurityRecord


class Log:
    """A log of one node, that applies each entry at once."""

    def __init__(self) -> None:
        self.record = SecurityRecord()
        self.entries = 0
        self.leader_answers = asyncio.Event()
        self.leader_answers.set()

    async def propose(self, machine: str, data: bytes, *, timeout: float | None = None) -> bytes:
        assert machine == MACHINE
        self.entries += 1
        return self.record.apply(self.entries, data)

    async def read(self, timeout: float | None = None) -> None:
        await self.leader_answers.wait()
