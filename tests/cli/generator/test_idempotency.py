"""Generated stubs tell the clients which methods their schema allows to run twice."""

from collections import Counter
from contextlib import suppress

from orbit_lite.rpc import ConnectionPool, Server, TransportConfig, Unavailable, current_call
from tests.helpers.loopback import listening

SCHEMA = """syntax = "proto3"; package levels; message Item {}
service Shop {
  rpc Get(Item) returns (Item) { option idempotency_level = NO_SIDE_EFFECTS; }
  rpc Put(Item) returns (Item) { option idempotency_level = IDEMPOTENT; }
  rpc Pay(Item) returns (Item) { option idempotency_level = IDEMPOTENCY_UNKNOWN; }
  rpc Ship(Item) returns (Item);
}"""


async def test_a_pool_retries_the_methods_with_an_idempotency_level(make):
    levels = make(SCHEMA).module("levels")
    runs = Counter()

    async def fail(self, item):
        runs[current_call().method.rpartition("/")[2]] += 1
        raise Unavailable("always")

    class Shop(levels.ShopBase):
        get = put = pay = ship = fail

    config = TransportConfig(retry_attempts=1, retry_backoff_initial=0.001)
    async with listening(Server([Shop()])) as server, ConnectionPool(config) as pool:
        stub = levels.ShopStub(pool.channel(server.addresses[0]))
        for method in stub.get, stub.put, stub.pay, stub.ship:
            with suppress(Unavailable):
                await method(levels.Item())
    assert runs == {"Get": 2, "Put": 2, "Pay": 1, "Ship": 1}
