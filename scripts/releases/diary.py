"""An actor with a collection, which no release up to c440b405 can run."""

from __future__ import annotations

from orbit_lite import DurableList, actor


@actor("Diary")
class Diary:
    lines: DurableList[str]

    async def write(self, *lines: str) -> list[str]:
        self.lines.extend(lines)
        return await self.lines.slice(0, 100)
