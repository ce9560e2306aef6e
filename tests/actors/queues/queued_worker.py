"""What the nodes of test_kills.py host. A job writes its number when it begins, and when it ends."""

import time

from orbit_lite import Queue, actor, workflow


def work(path: str, number: int) -> None:
    with open(path, "a", buffering=1, encoding="ascii") as log:
        log.write(f"{number}\n")
        time.sleep(0.2)
        log.write(f"{number}\n")


@actor("Worker")
class Worker:
    @workflow(queue=Queue("work", concurrency=4, concurrency_per_key=2))
    async def work(self, path: str, number: int) -> int:
        await self.context.step("work", work, path, number)
        return number
