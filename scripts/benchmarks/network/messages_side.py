"""The process of the scenario `messages`, in which both of our styles and their peer take turns.

It needs grpcio-tools and FastAPI, and answers commands like side.py.
"""

import asyncio
import copy
import json
import math
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from benchmarks.contender import HOST
from benchmarks.network.messages import CASES
from benchmarks.works import check
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.rpc import AsgiServer, Channel, Server

Work = Callable[[], Any]

SCHEMA = """
syntax = "proto3";
package shop;
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
enum State { STATE_UNSPECIFIED = 0; STATE_OPEN = 1; STATE_PAID = 2; }
message Money { string currency = 1; int64 units = 2; int32 nanos = 3; }
message Line { string sku = 1; int32 count = 2; Money price = 3; }
message Order {
  string name = 1; int64 number = 2; State state = 3; google.protobuf.Timestamp created_at = 4; repeated Line lines = 5;
  map<string, string> labels = 6; string customer_email = 7; bool gift = 8; double weight = 9;
}
message Page { repeated Order orders = 1; string next_page_token = 2; }
message Document { google.protobuf.Struct body = 1; }
message Tokens { repeated int64 ids = 1; }
service Shop { rpc Echo(Page) returns (Page); rpc Find(Line) returns (Page); }
"""
#: The command that generates each module.
MODULES = {
    "nullable.shop": "orbit_lite generate --unset none -o nullable",
    "default.shop": "orbit_lite generate -o default",
    "shop_pb2": "grpc_tools.protoc -I. --python_out=.",
}
ECHO = "/shop.Shop/Echo"
FIND = "/shop.Shop/Find"
ORDERS = 100
WHEN = datetime(2026, 5, 17, 8, 30, 1, 123456, UTC)
IDS = random.Random(1).choices(range(100_000), k=8000)

json_format = import_module("google.protobuf.json_format")


def generate(folder: str) -> list[Any]:
    Path(folder, "shop.proto").write_text(SCHEMA, encoding="utf-8")
    for command in MODULES.values():
        subprocess.check_output([sys.executable, "-m", *command.split(), "shop.proto"], cwd=folder)
    sys.path.insert(0, folder)
    return [import_module(name) for name in MODULES]


def build(shop: Any) -> Any:
    def line(count: int) -> Any:
        return shop.Line(sku="SKU-12345", count=count, price=shop.Money(currency="EUR", units=12, nanos=990_000_000))

    def order(number: int) -> Any:
        return shop.Order(
            name=f"orders/{number}",
            number=10**9 + number,
            state=2,
            created_at=WHEN,
            lines=[line(1), line(2), line(3)],
            labels={"shop": "Tromsø", "channel": "web"},
            customer_email="a@example.com",
            gift=True,
            weight=1.5,
        )

    return shop.Page(orders=[order(number) for number in range(ORDERS)])


def read(page: Any, *, is_google: bool = False) -> None:
    check(len(page.orders) == ORDERS)
    for order in page.orders:
        _ = order.created_at.ToDatetime() if is_google else order.created_at
        _ = order.name, order.number, order.state, dict(order.labels), order.customer_email, order.gift, order.weight
        for line in order.lines:
            price = line.price
            _ = line.sku, line.count, price.currency, price.units, price.nanos


async def post(application: Any, body: bytes) -> None:
    """Call an ASGI application without a socket."""
    received: asyncio.Queue[Any] = asyncio.Queue()
    sent: asyncio.Queue[Any] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})
    headers = [(b"content-type", b"application/json"), (b"host", b"shop"), (b"content-length", b"%d" % len(body))]
    scope = {"type": "http", "http_version": "1.1", "method": "POST", "scheme": "http", "headers": headers}
    await application(scope | {"path": ECHO, "raw_path": ECHO.encode(), "query_string": b""}, received.get, sent.put)
    check(sent.get_nowait()["status"] == 200)


def fastapi_application() -> Any:
    model = import_module("pydantic").create_model
    money = model("Money", currency=str, units=int, nanos=int)
    line = model("Line", sku=str, count=int, price=money)
    scalars = {"name": str, "number": int, "state": str, "customerEmail": str, "gift": bool, "weight": float}
    order = model("Order", createdAt=datetime, lines=list[line], labels=dict[str, str], **scalars)  # type: ignore[valid-type]
    page_model = model("Page", orders=list[order])  # type: ignore[valid-type]

    async def echo(page: page_model) -> page_model:  # type: ignore[valid-type]
        return page

    application = import_module("fastapi").FastAPI()
    application.post(ECHO)(echo)
    return application


async def our_works(shop: Any, tree: Any, stack: AsyncExitStack) -> list[Work]:
    """Return the work of each of CASES."""
    page = build(shop)
    data = bytes(page)
    same = shop.Page.FromString(data)
    struct = type(from_json(shop.Document, {"body": {}}).body)
    document = bytes(shop.Document(body=struct.from_dict(tree)))
    check(to_json(page) == tree and from_json(shop.Page, tree) == page == same)

    class Shop(shop.ShopBase):  # type: ignore[misc]  # generated at run time
        async def echo(self, page: Any) -> Any:
            return page

        async def find(self, line: Any) -> Any:
            return build(shop)

    application = await stack.enter_async_context(AsgiServer([Shop()]))
    server = await stack.enter_async_context(Server([Shop()]))
    await server.start(HOST, 0)
    stub = shop.ShopStub(await stack.enter_async_context(Channel(HOST, server.port)))

    async def call() -> None:
        read(await stub.find(shop.Line()))

    return [
        lambda: bytes(build(shop)),
        lambda: read(shop.Page.FromString(data)),
        lambda: to_json(page),
        lambda: from_json(shop.Page, tree),
        page.to_dict,
        lambda: shop.Page.from_dict(tree),
        lambda: bytes(shop.Document(body=struct.from_dict(tree))),
        lambda: shop.Document.FromString(document).body.to_dict(),  # noqa: PLW0108  # decoding is timed, too
        lambda: bytes(shop.Tokens(ids=IDS)),
        lambda: page == same,
        lambda: copy.deepcopy(page),
        partial(post, application, json.dumps(tree).encode()),
        call,
    ]


async def peer_works(shop: Any, tree: Any, stack: AsyncExitStack) -> list[Work]:
    """Return the work of each of CASES."""
    page = build(shop)
    data = page.SerializeToString()
    same = shop.Page.FromString(data)
    document = shop.Document(body=tree).SerializeToString()

    async def find(line: Any, context: Any) -> Any:
        return build(shop)

    side = import_module("benchmarks.network.grpcio_side")
    server = side.grpc.aio.server()
    handler = side.grpc.unary_unary_rpc_method_handler(find, shop.Line.FromString, shop.Page.SerializeToString)
    side.add_handler(server, FIND, handler)
    port = side.listen(server)
    await server.start()
    stack.push_async_callback(server.stop, 0)
    channel = await stack.enter_async_context(side.dial(port))
    method = channel.unary_unary(FIND, shop.Line.SerializeToString, shop.Page.FromString)

    async def call() -> None:
        read(await method(shop.Line()), is_google=True)

    return [
        lambda: build(shop).SerializeToString(),
        lambda: read(shop.Page.FromString(data), is_google=True),
        lambda: json_format.MessageToDict(page),
        lambda: json_format.ParseDict(tree, shop.Page()),
        lambda: json_format.MessageToDict(page),
        lambda: json_format.ParseDict(tree, shop.Page()),
        lambda: shop.Document(body=tree).SerializeToString(),
        lambda: json_format.MessageToDict(shop.Document.FromString(document).body),
        lambda: shop.Tokens(ids=IDS).SerializeToString(),
        lambda: page == same,
        lambda: copy.deepcopy(page),
        partial(post, fastapi_application(), json.dumps(tree).encode()),
        call,
    ]


async def fastest(works: Sequence[Work], seconds: float) -> list[float]:
    """Run the works in turn for so many seconds of CPU. Return the microseconds of each work's fastest turn."""
    best = [math.inf] * len(works)
    end = time.process_time() + seconds
    while time.process_time() < end:
        for index, work in enumerate(works):
            began = time.process_time()
            if asyncio.iscoroutine(result := work()):
                await result
            del result  # freeing it is part of the work
            best[index] = min(best[index], 1e6 * (time.process_time() - began))
    return best


async def main() -> None:
    async with AsyncExitStack() as stack:
        *styles, google = generate(stack.enter_context(tempfile.TemporaryDirectory()))
        tree = json.loads(json_format.MessageToJson(build(google)))
        sides = [await our_works(shop, tree, stack) for shop in styles]
        sides.append(await peer_works(google, tree, stack))
        works = dict(zip(CASES, zip(*sides, strict=True), strict=True))
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            print(json.dumps(await fastest(works[request["case"]], request["seconds"])), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
