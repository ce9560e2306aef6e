"""A server or a client of the scenario `plain-http`."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import socket
from functools import cache, partial
from importlib import import_module
from typing import Any

import betterproto
import uvicorn
from betterproto.lib.google.protobuf import Method
from grpclib.const import Cardinality, Handler

from benchmarks.load import Call, closed_loop
from benchmarks.run import OURS
from benchmarks.side import serve, usage
from orbit_lite.rpc import AsgiServer, Channel

PATH = "/bench.Echo/Call"
FIELDS: dict[str, Any] = {
    "name": "PlaceOrder",
    "request_type_url": "type.googleapis.com/shop.Order",
    "response_type_url": "type.googleapis.com/shop.Receipt",
    "response_streaming": True,
}
_running: list[asyncio.Task[None]] = []


class Echo:
    async def call(self, stream: Any) -> None:
        await stream.send_message(await stream.recv_message())

    def __mapping__(self) -> dict[str, Handler]:
        return {PATH: Handler(self.call, Cardinality.UNARY_UNARY, Method, Method)}


def their_method() -> Any:
    methods = import_module("connectrpc.method")
    message = import_module("protobuf.wkt.google.protobuf.api_pb").Method
    return methods.MethodInfo(
        name="Call",
        service_name="bench.Echo",
        input=message,
        output=message,
        idempotency_level=methods.IdempotencyLevel.UNKNOWN,
        stream_type=methods.StreamType.UNARY,
    )


class TheirEcho:
    async def call(self, request: object, context: object) -> object:
        return request


def their_application() -> Any:
    """Describe the service as connectrpc's generated code would."""
    protos = import_module("protobuf.wkt.google.protobuf.descriptor_pb")
    kind = ".google.protobuf.Method"
    method = protos.MethodDescriptorProto(name="Call", input_type=kind, output_type=kind)
    service = protos.ServiceDescriptorProto(name="Echo", method=[method])
    api = import_module("protobuf.wkt.google.protobuf.api_pb").desc()
    file = protos.FileDescriptorProto(name="bench.proto", package="bench", dependency=[api.name], service=[service])
    [desc] = import_module("protobuf._codegen").file_desc(file.to_binary(), [api], {}).services
    return import_module("connectrpc.server").ConnectASGIApplication(service=TheirEcho(), desc=desc, compressions=())


async def start(library: str) -> int:
    """Start a server, and return its port."""
    application = AsgiServer([Echo()]) if library == OURS else their_application()
    listener = socket.socket(proto=socket.IPPROTO_TCP)  # only then does asyncio set TCP_NODELAY
    listener.bind(("127.0.0.1", 0))
    listener.listen()
    config = uvicorn.Config(application, http="h11", log_level="warning", access_log=False)
    _running.append(asyncio.create_task(uvicorn.Server(config).serve([listener])))
    return int(listener.getsockname()[1])


@cache
def caller(library: str, port: int) -> Call:
    if library == OURS:
        channel: Any = Channel.from_url(f"grpc-web+http://127.0.0.1:{port}")
        return partial(betterproto.ServiceStub(channel)._unary_unary, PATH, Method(**FIELDS), Method)
    protocol = import_module("connectrpc.protocol").ProtocolType.GRPC_WEB
    client = import_module("connectrpc.client").ConnectClient(
        f"http://127.0.0.1:{port}", protocol=protocol, send_compression=None, accept_compression=()
    )
    method = their_method()
    return partial(client.execute_unary, request=method.input(**FIELDS), method=method)


async def call(library: str, port: int, in_flight: int, seconds: float) -> dict[str, float]:
    """Make calls with a library's client."""
    return await closed_loop([caller(library, port)], in_flight, seconds)


async def post(port: int, content_type: str, is_varied: bool, in_flight: int, seconds: float) -> dict[str, float]:
    """Send prepared requests, and check that each response has the message."""
    body = json.dumps(Method(**FIELDS).to_dict()).encode() if "json" in content_type else bytes(Method(**FIELDS))
    if "grpc" in content_type:
        body = len(body).to_bytes(5) + body
    head = f"POST {PATH} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {content_type}\r\ncontent-length: {len(body)}\r\n"
    numbers = itertools.count(step=int(is_varied))

    async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(f"{head}user-agent: bench\r\nx-request-id: {next(numbers)}\r\n\r\n".encode() + body)
        length = (await reader.readuntil(b"\r\n\r\n")).partition(b"content-length:")[2]
        reply = await (reader.readexactly(int(length.split()[0])) if length else reader.readuntil(b"\r\n0\r\n\r\n"))
        if b"shop.Receipt" not in reply:
            raise ValueError(f"the server has answered {reply!r}")

    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(in_flight)]
    try:
        return await closed_loop([partial(once, *connection) for connection in connections], in_flight, seconds)
    finally:
        for _, writer in connections:
            writer.close()


async def main() -> None:
    await serve({"start": start, "call": call, "post": post, "usage": usage})
    os._exit(0)  # nothing to save


if __name__ == "__main__":
    asyncio.run(main())
