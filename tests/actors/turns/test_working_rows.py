"""The check of kept values, which follows a turn after a pause, belongs to one activation."""

import asyncio

import pytest

from orbit_lite import DurableDict, actor
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@actor("Shelf")
class Shelf:
    books: DurableDict[str, list[str]]

    async def put(self) -> None:
        self.kept = self.books["a"] = ["first"]

    async def count(self) -> int:
        return len(await self.books["a"])


@virtual_time
async def test_it_does_nothing_once_the_actor_has_been_activated_again():
    failures = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context["exception"]))
    async with MemoryNode(actors=[Shelf]) as node:
        shelf = node.actor(Shelf, "1")
        await shelf.put()
        _, _, count = await asyncio.gather(shelf.count(), node.system.reactivate([shelf._reference]), shelf.count())
        await asyncio.sleep(1)
    assert (count, failures) == (1, [])
