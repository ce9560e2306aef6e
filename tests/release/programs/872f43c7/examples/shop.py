"""A shop on FastAPI and SQLAlchemy: a checkout that compensates, a queue of mails, and a nightly report."""

import os
from collections.abc import Callable
from typing import Annotated, Any

from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel, NonNegativeInt, PositiveInt
from sqlalchemy import JSON, Column, Connection, Integer, MetaData, Table, Text, create_engine, exc, select

from orbit_lite import ActorContext, OrbitClient, Queue, actor, step_key, workflow
from orbit_lite.actors import ActorRegistry

RETRY = {"retries": 10, "retry_if": lambda error: isinstance(error, exc.DBAPIError | OSError)}
database = create_engine(os.environ.get("DATABASE_URL", "sqlite:///shop.db"), pool_pre_ping=True)
tables = MetaData()
goods = Table("goods", tables, Column("name", Text, unique=True), Column("cents", Integer), Column("stock", Integer))
done = Table("done", tables, Column("step", Text, primary_key=True), Column("result", JSON))
orbit = OrbitClient()
app = FastAPI(title="Shop", docs_url="/")


class Cart(BaseModel):
    email: str
    card: str
    items: dict[str, PositiveInt]


class Refused(Exception):
    pass


def once(work: Callable[..., Any], *args: Any) -> Any:
    """Run SQL in a step. Its key and result are saved in the same transaction, so a repeat only reads the result."""
    with database.connect() as sql:
        try:
            sql.execute(done.insert().values(step=step_key()))  # waits for an earlier attempt that is still committing
        except exc.IntegrityError:
            sql.rollback()
            return sql.scalar(select(done.c.result).where(done.c.step == step_key()))
        result = work(sql, *args)
        sql.execute(done.update().where(done.c.step == step_key()).values(result=result))
        sql.commit()
        return result


def change_stock(sql: Connection, cart: Cart, sign: int) -> int:
    cents = 0
    for name, count in sorted(cart.items.items()):
        stock = goods.c.stock + sign * count
        change = goods.update().where(goods.c.name == name, stock >= 0).values(stock=stock)
        price = sql.scalar(change.returning(goods.c.cents))
        if price is None:
            raise Refused(f"{name} is sold out")
        cents += price * count
    return cents


def sold_out() -> list[str]:
    with database.connect() as sql:
        return sorted(sql.scalars(select(goods.c.name).where(goods.c.stock == 0)))


def charge(card: str, cents: int) -> None:
    if card == "declined":
        raise Refused("the card was declined")
    print(f"charging {cents} cents under the idempotency key {step_key()}")  # stands in for a payment service


@actor("Shop", errors=[Refused])
class Shop:
    context: ActorContext

    def __init__(self, send: Callable[[str], None]) -> None:
        self.send = send

    @workflow
    async def checkout(self, cart: Cart) -> int:
        cents = await self.context.step("reserve", once, change_stock, cart, -1, **RETRY)
        try:
            await self.context.step("charge", charge, cart.card, cents=cents, **RETRY)
        except Refused:
            await self.context.step("put back", once, change_stock, cart, +1, **RETRY)
            raise
        await self.context.launch(self.mail, cart.email, f"Order {self.context.run_id} costs {cents} cents.")
        return cents

    @workflow(queue=Queue("mail", concurrency=5))
    async def mail(self, to: str, text: str) -> None:
        await self.context.step("send", self.send, f"To {to}: {text}", **RETRY)

    @workflow(every="0 3 * * *")
    async def report(self) -> None:
        names = await self.context.step("query", sold_out, **RETRY)
        await self.mail("owner@example.com", f"Sold out: {names}")


def setup(registry: ActorRegistry, send: Callable[[str], None] = print) -> None:
    tables.create_all(database)
    registry.register(Shop, send=send)


@app.post("/products/{name}")
def add_product(name: str, cents: NonNegativeInt, stock: NonNegativeInt) -> None:
    with database.begin() as sql:
        sql.execute(goods.insert().values(name=name, cents=cents, stock=stock))


@app.post("/orders")
async def order(cart: Cart, idempotency_key: Annotated[str, Header()]) -> int:
    run = await orbit.launch(orbit.actor(Shop, cart.email).checkout, cart, id=idempotency_key)
    try:
        return await run.result()
    except Refused as refusal:
        raise HTTPException(409, str(refusal)) from None
