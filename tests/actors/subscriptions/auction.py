"""An actor with subscribers, for nodes in other processes."""

from dataclasses import dataclass

from orbit_lite import ActorContext, actor, read_only
from orbit_lite.rpc import current_call


@dataclass
class Bid:
    amount: int
    note: str = ""


@dataclass
class Lot:
    highest: int = 0


@actor("Auction", events=Bid, keep_events=200)
class Auction:
    state: Lot
    context: ActorContext

    async def bid(self, count: int = 1, note: str = "") -> int:
        for _ in range(count):
            self.state.highest += 1
            self.context.publish(Bid(self.state.highest, note))
        return self.state.highest

    async def whisper(self, text: str) -> None:
        self.context.draft(text)

    @read_only
    async def highest(self) -> int:
        return self.state.highest

    @read_only
    async def viewer(self) -> str:
        return f"{current_call().identity.name} sees {self.state.highest}"
