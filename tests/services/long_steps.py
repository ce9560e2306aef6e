"""A job that runs until a file appears."""

import asyncio
from pathlib import Path

from orbit_lite import Jobs

jobs = Jobs("long")


@jobs.job
async def work(folder: str, name: str) -> str:
    with Path(folder, "begun").open("a", encoding="utf-8") as file:  # noqa: ASYNC230
        print(name, file=file)
    while not Path(folder, "end").exists():  # noqa: ASYNC110, ASYNC240  # another process writes it
        await asyncio.sleep(0.1)
    return name
