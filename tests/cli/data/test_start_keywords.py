"""A run that is started by name can get its arguments by keyword."""

import asyncio
from datetime import date

from orbit_lite import OrbitNode, actor, workflow


@actor("Report")
class Report:
    @workflow
    async def write(self, user: int, pages: int = 1, *, day: date) -> str:
        return f"{user} {pages} {day:%d.%m.}"


async def test_keywords_reach_their_parameters_and_wrong_keywords_start_nothing(orbit):
    async with OrbitNode(port=0, actors=[Report]) as node:

        async def start(keywords, *args):
            command = ["workflows", "start", "Report", "a", "write", *args, "--keywords", keywords]
            found = await asyncio.to_thread(orbit, *command, "-e", node.url, "--timeout", 50)
            return found.err

        assert "no value for `day`" in await start('{"user": 7}')
        assert "no place for the argument `page`" in await start('{"user": 7, "day": "2026-03-01", "page": 2}')
        assert "JSON object" in await start("day=2026-03-01")
        assert "in place of ARGS" in await start('{"day": "2026-03-01"}', 7)
        assert not await start('{"day": "2026-03-01", "user": 7}')
        assert [await run.result(50) async for run in node.runs(Report.write)] == ["7 1 01.03."]
