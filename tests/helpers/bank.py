"""The bank of the tests: accounts whose state is a number of cents."""

from dataclasses import dataclass

from orbit_lite import ActorContext, InvocationFailed, actor


@dataclass
class Balance:
    cents: int = 0


class Funds:
    """The base class of an account. A test derives its own actor from it to add methods or options."""

    state: Balance
    context: ActorContext

    async def credit(self, cents: int) -> int:
        """Change the balance by any amount, and return it."""
        self.state.cents += cents
        return self.state.cents

    async def add(self, cents: int) -> int:
        """Do as `credit`, but refuse a balance below zero."""
        if self.state.cents + cents < 0:
            raise InvocationFailed.because("insufficient funds")
        self.state.cents += cents
        return self.state.cents

    async def get(self) -> int:
        return self.state.cents


@actor("Account")
class Account(Funds):
    pass
