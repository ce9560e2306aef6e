"""Ordinary code that books payments in a database, or at a service. It knows nothing of orbit-lite.

Each way to pay returns a receipt, "LABEL:CENTS".
"""

import os

import httpx
import sqlalchemy
import sqlmodel
import tenacity
from pydantic import BaseModel, PositiveInt
from sqlalchemy import orm

CENTS = 500

engine = sqlalchemy.create_engine("sqlite:///books.db", connect_args={"timeout": 60})


class Base(orm.DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payment"

    label: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    cents: orm.Mapped[int] = orm.mapped_column(default=0)


class Invoice(sqlmodel.SQLModel, table=True):
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    label: str
    cents: int = 0


class Charge(BaseModel):
    label: str
    cents: PositiveInt

    @property
    def receipt(self) -> str:
        return f"{self.label}:{self.cents}"


def create_tables() -> None:
    Base.metadata.create_all(engine)
    sqlmodel.SQLModel.metadata.create_all(engine)


def insert(database: sqlalchemy.Engine, label: str) -> str:
    with database.begin() as connection:
        connection.execute(sqlalchemy.insert(Payment).values(label=label, cents=CENTS))
    return f"{label}:{CENTS}"


def save_in(session: orm.Session, row: Payment | Invoice) -> str:
    row.cents = CENTS
    session.add(row)
    session.commit()
    session.refresh(row)
    return f"{row.label}:{row.cents}"


def save(row: Payment | Invoice) -> str:
    with sqlmodel.Session(engine) as session:
        return save_in(session, row)


class Repository:
    def __init__(self) -> None:
        self.engine = engine

    def add(self, label: str) -> str:
        return insert(self.engine, label)


def http_client() -> httpx.AsyncClient:
    return httpx.AsyncClient(base_url=os.environ["PAYMENTS_URL"], timeout=60, trust_env=False)


async def submit(client: httpx.AsyncClient, charge: Charge, path: str = "/charges") -> Charge:
    response = await client.post(path, content=charge.model_dump_json())
    response.raise_for_status()
    return Charge.model_validate_json(response.content)


async def post(client: httpx.AsyncClient, label: str, path: str = "/charges") -> str:
    booked = await submit(client, Charge(label=label, cents=CENTS), path)
    return booked.receipt


@tenacity.retry(stop=tenacity.stop_after_attempt(2), retry=tenacity.retry_if_exception_type(httpx.HTTPStatusError))
async def post_with_retries(client: httpx.AsyncClient, label: str) -> str:
    """The path /busy refuses the first request for each label."""
    return await post(client, label, "/busy")


class LazyClient:
    """Logs in when it is first used. The service numbers the charges of each plan, as in "rent 1"."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self.client = client
        self.token: str | None = None

    async def pay(self, plan: str) -> str:
        if self.token is None:
            response = await self.client.post("/login")
            self.token = response.text
        return await post(self.client, plan, f"/plans?token={self.token}")
