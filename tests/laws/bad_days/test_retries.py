"""With default settings, retries save the calls that they are for, and spare a server that keeps failing.

A further fault is one more entry of `FAULTS`. It begins the calls at the right moment, and returns their errors.
"""

import asyncio
import logging
import time
from functools import partial
from math import inf

import pytest

from orbit_lite.errors import BreakerOpen, ConnectError
from tests.laws.bad_days.stage import BROKEN, CLIENTS, READ, WATCH, WRITE, Stock, errors_of


async def restart(stock, calls, down=0.0):
    stock.seconds = 0.1
    errors = asyncio.create_task(calls())
    await asyncio.sleep(0.05)
    await stock.stop()
    await asyncio.sleep(down)
    await stock.start()
    return await errors


async def slow_restart(stock, calls):
    return await restart(stock, calls, down=0.3)


async def closed_port(stock, calls):
    await stock.stop()
    errors = asyncio.create_task(calls())
    await asyncio.sleep(0.3)
    await stock.start()
    return await errors


async def unavailable(stock, calls):
    stock.refusals = inf
    asyncio.get_running_loop().call_later(0.3, setattr, stock, "refusals", 0)
    return await calls()


async def two_refusals(stock, calls):
    stock.refusals = 2
    return await calls()


async def broken_method(stock, calls):
    errors = await errors_of(partial(stock.call, BROKEN), 50, 0.02)
    assert any(isinstance(error, BreakerOpen) for error in errors)
    return await calls()


FAULTS = [restart, slow_restart, closed_port, unavailable, two_refusals, broken_method]
#: The number of calls, and the seconds between their starts.
LOADS = [
    pytest.param((1, 0.0), id="one", marks=pytest.mark.slow),
    pytest.param((200, 0.0), id="at_once", marks=pytest.mark.slow),
    pytest.param((20, 0.02), id="steady"),
]


@pytest.fixture(params=CLIENTS)
def client(request):
    return request.param


@pytest.fixture
async def stock(client, reserve_port):
    connect, servers = CLIENTS[client]
    async with Stock([reserve_port() for _ in range(servers)]) as stock:
        await stock.start()
        stock.call = await connect(stock)
        await stock.call(READ, "first")
        stock.attempts.clear()
        yield stock


@pytest.fixture(params=[READ, WATCH], ids=["unary", "stream"])
def path(request, client):
    if client == "sender" and request.param == WATCH:
        pytest.skip("transaction messages are unary")
    return request.param


async def long_outage(stock):
    await stock.stop()
    await errors_of(partial(stock.call, READ), 40, 0.1)
    await stock.start()
    await stock.call(READ, "again")


@pytest.mark.parametrize("past", ["calm", pytest.param("outage", marks=pytest.mark.slow)])
@pytest.mark.parametrize("load", LOADS)
@pytest.mark.parametrize("fault", FAULTS)
async def test_an_idempotent_call_survives_a_fault_that_is_shorter_than_its_retries(stock, path, fault, load, past):
    if past == "outage":
        await long_outage(stock)
    assert await fault(stock, partial(errors_of, partial(stock.call, path), *load)) == []


@pytest.mark.parametrize("load", LOADS)
@pytest.mark.parametrize("fault", [restart, unavailable])
async def test_a_call_that_may_have_run_is_not_sent_again_and_says_why(stock, fault, load):
    errors = await fault(stock, partial(errors_of, partial(stock.call, WRITE), *load))
    assert set(stock.attempts.values()) == {1}
    assert "idempotent_methods" in errors[0].__notes__[0]


async def test_a_server_that_keeps_failing_gets_fewer_attempts_than_there_are_calls(stock, path, client):
    if client == "sender":
        pytest.skip("transactions are exempt from breakers")
    stock.refusals = inf
    assert len(await errors_of(partial(stock.call, path), 200, 0.05)) == 200
    assert stock.attempts.total() < 200


async def test_a_call_to_a_port_that_stays_closed_fails_soon(stock, path):
    async def call(name):
        began = time.monotonic()
        with pytest.raises(ConnectError):
            await stock.call(path, name)
        assert 0.5 < time.monotonic() - began < 2.5

    await stock.stop()
    await asyncio.sleep(0.1)
    await errors_of(call, 40, 0.13)


@pytest.mark.slow
async def test_a_thousand_retries_do_not_flood_the_log(stock, caplog):
    caplog.set_level(logging.INFO)
    assert await two_refusals(stock, partial(errors_of, partial(stock.call, READ), 500)) == []
    assert 0 < caplog.text.count("next attempt") <= 10
