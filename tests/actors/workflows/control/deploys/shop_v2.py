"""The shop after the deploy: a new method, a new class, an inserted parameter and `patched` steps."""

from orbit_lite import actor, workflow
from tests.actors.workflows.control.deploys import shop_v1
from tests.actors.workflows.control.deploys.shop_v1 import work


@actor("Customer")
class Customer(shop_v1.Customer):
    async def add_points(self) -> None:
        self.state.names.append("points")


@actor("Invoice")
class Invoice:
    @workflow
    async def write(self, *, number: int) -> None:
        await self.context.step("write", work, f"invoice {number}", 0)


@actor("Order")
class Order:
    @workflow
    async def fulfil(self, number: int, purge: bool = False, notify: bool = False) -> dict[str, bool]:
        customer = self.context.actor(Customer, number)
        await self.context.step("pack", work, f"pack {number}", 10)
        is_patched = self.context.patched("points")
        if is_patched:
            await self.context.step("points", customer.add_points)
            await self.context.step("invoice", self.context.actor(Invoice, number).write, number=number)
        else:
            await self.context.step("thank", customer.thank)
        await self.context.step("ship", work, f"ship {number}", 10)
        return {"purge": purge, "notify": notify, "patched": is_patched}
