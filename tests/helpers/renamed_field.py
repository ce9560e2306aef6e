"""Two releases of an actor, between which a field of its state got another name."""

from dataclasses import dataclass

from orbit_lite import actor


class Methods:
    async def add(self, name: str, amount: int) -> int:
        setattr(self.state, name, getattr(self.state, name) + amount)
        return getattr(self.state, name)

    async def append(self, name: str) -> int:
        getattr(self, name).append(1)
        return len(getattr(self, name))

    async def forget(self) -> None:
        del self.state


def add(node, name="cents", amount=1, key="ann"):
    return node.actor("Account", key).invoke("add", name, amount)


@dataclass
class Cents:
    cents: int = 0


@dataclass
class Balance:
    balance: int = 0


@actor("Account")
class Before(Methods):
    state: Cents


@actor("Account")
class After(Methods):
    state: Balance
