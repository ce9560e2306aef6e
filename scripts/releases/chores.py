"""Jobs in each state, for 0.5.0 and later.

Never change a job: the recorded runs call this code. Effects are named as in `releases.runs`.
"""

import asyncio
from datetime import datetime
from typing import Any

from orbit_lite import Jobs, Queue, actor, workflow
from releases import runs
from releases.depot import reach
from releases.runs import AGES, HOUR, effect, flaky, stuck

jobs = Jobs("chores")
sink = Queue("sink", concurrency=1)


@jobs.job(keep=AGES)
async def sweep(room: str, *, tool: str = "broom") -> str:
    return await effect(f"{room} with {tool}")


@jobs.job(queue=sink)
async def wash(dish: str) -> str:
    return await stuck(dish)


@jobs.job(retries=1, backoff=HOUR)
async def phone(who: str) -> str:
    return await flaky(who)


@jobs.job(name="repair", keep=AGES)
async def mend(thing: str) -> str:
    return await flaky(thing)


@jobs.job(every="0 0 1 1 *")
async def celebrate(when: datetime) -> None:
    await effect("new year")


@actor("Household")
class Household:
    @workflow
    async def tidy(self) -> list[str]:
        return [await sweep.run("attic"), await wash.run("pan")]


async def begin(node: Any) -> None:
    """Bring each run to the place where it is recorded."""
    await reach(await sweep.using(id="completed").launch("hall", tool="mop"), "completed")
    await reach(await mend.using(id="failed").launch("tap"), "failed")
    await sweep.using(id="due", after=HOUR).launch("yard", tool="rake")
    await sweep.using(id="delayed", after=AGES).launch("roof")
    await reach(await phone.using(id="retries").launch("plumber"), "waiting")
    await wash.using(id="running").launch("cup")
    while "cup" not in runs.outside.keys:  # noqa: ASYNC110  # no event tells it
        await asyncio.sleep(0.05)
    await reach(await wash.using(id="queued", priority=5).launch("plate"), "queued")
    await node.launch(node.actor(Household, "ours").tidy, id="parent")
    await asyncio.sleep(4)  # a status does not tell which child the run waits for
