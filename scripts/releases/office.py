"""Keyword arguments, launches from a workflow, slots of direct calls, and saved failures, for 0.4.0 and later.

Never change a workflow: the recorded runs replay this code. Effects are named as in `releases.runs`.
"""

import asyncio
from typing import Any

from orbit_lite import ActorContext, Queue, actor, workflow
from releases.depot import reach
from releases.runs import AGES, HOUR, effect, flaky


async def post(letter: str, *, to: str) -> str:
    return await effect(f"{letter} to {to}")


@actor("Office")
class Office:
    context: ActorContext

    @workflow
    async def write(self, letter: str, copies: int = 1, to: str = "nobody") -> list[str]:
        draft = await self.context.step("draft", post, f"draft of {letter}", to=to)
        await self.context.sleep(HOUR)
        return [draft, await self.context.step("post", post, f"{copies} of {letter}", to=to)]

    @workflow
    async def delegate(self) -> str:
        await self.context.launch(self.context.actor(Office, "branch").write, "memo", to="cy", id="memo")
        await self.context.sleep(HOUR)
        return self.context.run_id

    @workflow(queue=Queue("desk", concurrency=1))
    async def sign(self, paper: str, seconds: float) -> str:
        signed = await self.context.step("sign", effect, paper)
        await self.context.sleep(seconds)
        return signed

    @workflow
    async def sign_all(self) -> list[str]:
        """A direct call has the queue's slot. Another direct call and a child wait for the slot."""
        first = asyncio.ensure_future(self.sign("deed", HOUR))
        await self.context.sleep(1)
        others = await asyncio.gather(self.sign("lease", 0.01), self.context.step("child", self.sign, "will", 0.01))
        return [await first, *others]

    @workflow(keep=AGES)
    async def fax(self) -> str:
        return await self.context.step("fax", flaky, "fax", retries=1, backoff=0.01)


async def begin(node: Any) -> None:
    """Bring each run to the place where it is recorded."""
    node.register(Office)
    office = node.actor(Office, "main")
    await node.launch(office.sign_all, id="papers")
    await asyncio.sleep(4)  # a status does not tell a run's short wait from its last one
    await reach(await node.launch(office.write, "bill", to="ann", id="bill"), "waiting")
    await reach(await node.launch(office.delegate, id="boss"), "waiting")
    await reach(await node.launch(office.fax, id="fax"), "failed")
    await reach(node.get_run(node.actor(Office, "branch").write, "memo"), "waiting")
