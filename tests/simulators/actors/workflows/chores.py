"""The calls of outside steps that a drain cuts off, and that must not make their step begin again."""

from __future__ import annotations

import asyncio
from typing import cast

from orbit_lite import actor
from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.errors import DrainingError, OrbitError, has_met_outage
from tests.simulators.actors.workflows.model import Model


@actor("Courier")
class Courier:
    """An actor without state, whose calls are cut off as in a drain."""

    def __init__(self, model: Model) -> None:
        self._model = model

    async def deliver(self, name: str, seconds: float, cuts: int) -> None:
        """Take some time. The first `cuts` calls are cut off."""
        if self._model.fails(name, cuts):
            cast(ActorCall, current_call.get()).cut("the node is shutting down")
        await asyncio.sleep(seconds)


async def errand(model: Model, courier: Courier, name: str, seconds: float, cuts: int) -> None:
    """An outside step that calls an actor. An error that has met an outage would make it begin again."""
    try:
        await courier.deliver(name, seconds, cuts)
    except OrbitError as error:
        if isinstance(error, DrainingError) or has_met_outage(error):
            model.fail("patience", f"{name} would begin again, since its call has raised: {error}")
    else:
        model.cover("call outlasted a drain", bool(cuts))
