"""The smallest durable actor, and its state."""

from dataclasses import dataclass

from orbit_lite import actor


@dataclass
class Count:
    value: int = 0


@actor("Counter")
class Counter:
    state: Count

    async def add(self) -> int:
        self.state.value += 1
        return self.state.value
