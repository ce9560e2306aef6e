"""The smallest actor that a client can call."""

from orbit_lite import actor


@actor("Bell")
class Bell:
    async def ring(self) -> str:
        return "ding"
