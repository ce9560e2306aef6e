"""A program as type checkers see it: they must find an error in each line that is marked "wrong", and in no other."""

from datetime import UTC, datetime
from typing import assert_type

from orbit_lite import BlockingClient, Jobs, OrbitNode, Queue, actor, workflow
from orbit_lite.actors import ActorRegistry
from orbit_lite.testing import MemoryCluster, MemoryNode

jobs = Jobs("shop")


@jobs.job(queue=Queue("mail"), retries=5, timeout="1m", retry_if=lambda error: isinstance(error, OSError))
def send(to: str, *, lang: str = "en") -> int:
    return len(to + lang)


@jobs.job
async def fetch(id: int) -> str:
    return str(id)


@actor("Member")
class Member:
    @workflow
    async def welcome(self, address: str) -> None:
        assert_type(await send.run(address), int)
        await send.run()  # wrong


def view(orbit: BlockingClient) -> None:
    assert_type(send.launch_sync("ann", lang="de").result(), int)
    assert_type(fetch.get_run_sync(7).result(timeout="1m"), str)
    orbit.launch(orbit.actor(Member, "ann").welcome, "ann@example.com", id="welcome")
    orbit.launch(orbit.actor(Member, "ann").welcome, "ann@example.com")
    send.launch_sync(7)  # wrong
    send.launch_sync("ann", language="de")  # wrong
    send.using(countdown=5)  # wrong
    send("ann")  # wrong
    jobs.job(retries="5")  # wrong


async def async_view(node: OrbitNode) -> None:
    run = await fetch.using(id="welcome-7", rerun=True, after="10m").launch(id=7)
    assert_type(await run.result(), str)
    await node.launch(node.actor(Member, "ann").welcome, "ann@example.com", after=datetime.now(UTC))
    await node.launch(node.actor(Member, "ann").welcome, "ann@example.com", id=1, rerun=True)
    await fetch.using(priority=5).launch("7")  # wrong


def host(registry: ActorRegistry) -> None:
    registry.register(jobs)
    OrbitNode(actors=[jobs, Member]).register(jobs)
    MemoryNode(actors=[jobs]).register(jobs)
    MemoryCluster(actors=[jobs]).register(jobs)
