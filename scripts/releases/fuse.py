"""A scheduled call that ends its node's process, for release 0.8.0 and later."""

from __future__ import annotations

import os
from dataclasses import dataclass

from orbit_lite import ActorContext, actor

#: The exit status of a process that the call has ended.
CRASHED = 86


@dataclass
class Burns:
    count: int = 0


@actor("Fuse")
class Fuse:
    state: Burns
    context: ActorContext
    is_fatal = False

    async def light(self) -> None:
        self.context.later("burn", name="burn")

    async def burn(self) -> None:
        if self.is_fatal:
            os._exit(CRASHED)
        self.state.count += 1

    async def burns(self) -> int:
        return self.state.count

    async def problems(self) -> list[str]:
        return [call.problem for call in await self.context.recorded()]
