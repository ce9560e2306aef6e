"""The shop's tests. They need no server: run `python -m pytest test_shop.py` in this folder."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import shop
from httpx2 import ASGITransport, AsyncClient
from sqlalchemy import create_engine, select

from orbit_lite.testing import MemoryNode, virtual_time


@pytest.fixture(autouse=True)
def database(tmp_path, monkeypatch):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    monkeypatch.setattr(shop, "database", engine)
    yield
    engine.dispose()


@asynccontextmanager
async def open_shop(send):
    """Yield a web client for a shop that has five of each product. send: gets its mails."""
    async with (
        MemoryNode(actors=[lambda registry: shop.setup(registry, send)]) as shop.orbit,
        AsyncClient(transport=ASGITransport(shop.app), base_url="http://shop") as web,
    ):
        for name in ("tea", "cup"):
            await web.post(f"/products/{name}", params={"cents": 100, "stock": 5})
        yield web


async def order(web, key, card="good", **items):
    cart = {"email": "ann@example.com", "card": card, "items": items}
    return (await web.post("/orders", json=cart, headers={"Idempotency-Key": key})).json()


def stock_of(name):
    with shop.database.connect() as sql:
        return sql.scalar(select(shop.goods.c.stock).where(shop.goods.c.name == name))


@virtual_time
async def test_a_repeated_order_takes_its_goods_and_sends_its_mail_once():
    mails = []
    async with open_shop(mails.append) as web:
        assert [await order(web, "7", tea=1, cup=2) for _ in range(2)] == [300, 300]
        await asyncio.sleep(60)
    assert (stock_of("tea"), stock_of("cup")) == (4, 3)
    assert mails.count("To ann@example.com: Order 7 costs 300 cents.") == 1


@virtual_time
async def test_an_order_that_is_refused_leaves_the_stock_as_it_was():
    async with open_shop(print) as web:
        assert await order(web, "1", cup=1, tea=6) == {"detail": "tea is sold out"}
        assert await order(web, "2", card="declined", tea=2) == {"detail": "the card was declined"}
    assert (stock_of("tea"), stock_of("cup")) == (5, 5)


@virtual_time
async def test_a_mail_is_tried_again_and_holds_up_no_order():
    mails = []
    server_is_up = False

    def send(mail):
        if not server_is_up:
            raise ConnectionRefusedError
        mails.append(mail)

    async with open_shop(send) as web:
        assert await order(web, "7", tea=1) == 100
        await asyncio.sleep(10)
        server_is_up = True
        await asyncio.sleep(60)
    assert "To ann@example.com: Order 7 costs 100 cents." in mails


@virtual_time
async def test_the_owner_hears_each_night_what_is_sold_out():
    mails = []
    async with open_shop(mails.append) as web:
        await order(web, "7", tea=5)
        await asyncio.sleep(25 * 3600)
    assert "To owner@example.com: Sold out: ['tea']" in mails
