"""A shop on FastAPI: an order takes its goods in a transaction, and is paid by a workflow."""

from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel, NonNegativeInt, PositiveInt

from orbit_lite import ActorContext, Indexed, OrbitClient, actor, read_only, step_key, workflow


class Stock(BaseModel):
    cents: NonNegativeInt = 0
    count: NonNegativeInt = 0


class Cart(BaseModel):
    customer: str
    card: str
    items: dict[str, PositiveInt]


class Sale(BaseModel):
    customer: Annotated[str, Indexed] = ""
    cents: int = 0
    status: str = "new"


class SoldOut(Exception):
    pass


class Declined(Exception):
    pass


async def charge(card: str, cents: int) -> None:
    """Stand in for a payment service, which charges once for each key."""
    if card == "declined":
        raise Declined
    print(f"charging {cents} cents under the idempotency key {step_key()}")


@actor("Product", errors=[SoldOut])
class Product:
    state: Stock

    async def supply(self, stock: Stock) -> None:
        self.state = stock

    async def take(self, count: int) -> int:
        if count > self.state.count:
            raise SoldOut
        self.state.count -= count
        return count * self.state.cents

    @read_only
    async def stock(self) -> Stock:
        return self.state


@actor("Order", errors=[SoldOut, Declined])
class Order:
    state: Sale
    context: ActorContext

    @workflow
    async def place(self, cart: Cart) -> Sale:
        step, transact = self.context.step, self.context.transact
        cents = await step("reserve", transact, self._take, cart, 1)
        try:
            await step("charge", charge, cart.card, cents)
        except Declined:
            await step("return", transact, self._take, cart, -1)
            raise
        return await step("paid", self._mark_paid, cart.customer, cents)

    async def _take(self, cart: Cart, sign: int) -> int:
        return sum([await self.context.actor(Product, name).take(sign * count) for name, count in cart.items.items()])

    async def _mark_paid(self, customer: str, cents: int) -> Sale:
        self.state = Sale(customer=customer, cents=cents, status="paid")
        return self.state


orbit = OrbitClient()
app = FastAPI(title="Shop", docs_url="/")


@app.put("/products/{name}")
async def supply(name: str, stock: Stock) -> None:
    await orbit.actor(Product, name).supply(stock)


@app.get("/products/{name}")
async def product(name: str) -> Stock:
    return await orbit.actor(Product, name).stock()


@app.post("/orders")
async def order(cart: Cart, idempotency_key: Annotated[str, Header()]) -> Sale:
    """Place an order. A request with the same key gets the same answer, from any worker."""
    run = await orbit.launch(orbit.actor(Order, f"{cart.customer}/{idempotency_key}").place, cart, id="place")
    try:
        return await run.result()
    except SoldOut:
        raise HTTPException(409, "sold out") from None
    except Declined:
        raise HTTPException(402, "the card was declined") from None


@app.get("/orders")
async def orders(customer: str) -> list[Sale]:
    return [sale async for _, sale in orbit.find(Order, customer=customer)]
