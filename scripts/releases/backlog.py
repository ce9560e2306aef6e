"""A queue that stays full until the file `hurry` appears in the nodes' folder. It needs release 0.4.0 or later."""

import time
from pathlib import Path

from orbit_lite import ActorContext, Queue, actor, workflow

CONCURRENCY = 2


def stamp(number: int) -> int:
    with open("stamped", "a", encoding="ascii") as file:
        file.write(f"{number}\n")
    if not Path("hurry").exists():
        time.sleep(2)
    return -number


@actor("Letter")
class Letter:
    context: ActorContext

    @workflow(queue=Queue("letters", concurrency=CONCURRENCY))
    async def send(self, number: int) -> int:
        return await self.context.step("stamp", stamp, number)
