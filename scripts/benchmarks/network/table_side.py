"""The sides of the scenario `table`. Both libraries get their classes from the same descriptor."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import betterproto.lib.google.protobuf as pb

from benchmarks import works
from benchmarks.contender import HOST, BenchClient, BenchServer
from orbit_lite.cli.generator.modules import files_of
from orbit_lite.codec import encode
from orbit_lite.codec.json import from_json
from orbit_lite.rpc import Channel, Server

COLUMNS = {"id": "INT64", "name": "STRING", "price": "DOUBLE", "count": "INT32", "active": "BOOL"}
ROWS = [(100_000 + 37 * at, f"article number {at:04}", 1.25 * at, 3 * at, at % 2 == 0) for at in range(250)]
PATH = "/Tables/Echo"


def descriptor() -> bytes:
    columns = [{"name": name, "number": at, "type": f"TYPE_{COLUMNS[name]}"} for at, name in enumerate(COLUMNS, 1)]
    rows = {"name": "rows", "number": 1, "label": "LABEL_REPEATED", "type": "TYPE_MESSAGE", "typeName": ".Row"}
    file = {
        "name": "table.proto",
        "syntax": "proto3",
        "messageType": [{"name": "Row", "field": columns}, {"name": "Table", "field": [rows]}],
        "service": [{"name": "Tables", "method": [{"name": "Echo", "inputType": ".Table", "outputType": ".Table"}]}],
    }
    return encode(from_json(pb.FileDescriptorProto, file))


@cache
def generated() -> Any:
    module = sys.modules["table_proto"] = ModuleType("table_proto")
    exec(files_of([descriptor()])[Path("__init__.py")], vars(module))  # noqa: S102  # our generator's output
    return module


@cache
def google() -> Any:
    file = importlib.import_module("google.protobuf.descriptor_pb2").FileDescriptorProto.FromString(descriptor())
    return SimpleNamespace(**importlib.import_module("google.protobuf.message_factory").GetMessages([file]))


def grpcio() -> Any:
    return importlib.import_module("benchmarks.network.grpcio_side")  # PyPy runs only our side


async def echo(table: Any, context: Any = None) -> Any:
    return table


class TableClient(BenchClient):
    channel: Any

    def _caller(self, methods: Any, work: str, size: int) -> Callable[[], Any]:
        row, table = self.schema.Row, self.schema.Table

        async def call() -> None:
            rows = [row(id=id_, name=name, price=price, count=count, active=on) for id_, name, price, count, on in ROWS]
            reply = await methods(table(rows=rows), timeout=works.TIMEOUT)
            works.check([(one.id, one.name, one.price, one.count, one.active) for one in reply.rows] == ROWS)

        return call

    async def close(self) -> None:
        await self.channel.__aexit__(None, None, None)


class OrbitServer(BenchServer):
    async def start(self) -> int:
        service = generated().TablesBase()
        service.echo = echo
        self.server = Server([service])
        await self.server.start(HOST, 0)
        return self.server.port or 0


class OrbitClient(TableClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.schema, self.channel = generated(), Channel(HOST, port)

    def methods(self) -> list[Any]:
        return [self.schema.TablesStub(self.channel).echo]


class AioServer(BenchServer):
    async def start(self) -> int:
        side, table = grpcio(), google().Table
        self.server = side.grpc.aio.server()
        handler = side.grpc.unary_unary_rpc_method_handler(echo, table.FromString, table.SerializeToString)
        side.add_handler(self.server, PATH, handler)
        port: int = side.listen(self.server)
        await self.server.start()
        return port


class AioClient(TableClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.schema, self.channel = google(), grpcio().dial(port)

    def methods(self) -> list[Any]:
        return [self.channel.unary_unary(PATH, self.schema.Table.SerializeToString, self.schema.Table.FromString)]
