"""The callers: native gRPC, and the protocols of plain HTTP as the standard library's client sends them."""

import asyncio
import json
import struct
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import unquote

import pytest
from grpclib.const import Cardinality, Status

from orbit_lite.errors import OrbitError
from orbit_lite.rpc import Channel
from tests.laws.serving.ways import PATIENCE

#: The port that each caller needs. A "chunked" caller does not tell the length of its request.
CALLERS = {"native": "native", "web": "http", "web-chunked": "http", "connect": "http", "connect-chunked": "http"}
UNARY = Cardinality.UNARY_UNARY
PREFIX = struct.Struct(">BI")


@dataclass
class Outcome:
    """How a call has ended.

    Attributes:
        status: the name of the gRPC status, such as "OK".
        replies: the encoded replies.
    """

    status: str
    message: str
    replies: list


class Cell:
    """A caller of a running server. Its native calls share a connection, and each HTTP call makes a new connection."""

    def __init__(self, served, caller, host="127.0.0.1"):
        self.served = served
        self.caller = caller
        self.host = host
        self.channel = Channel(host, served.port) if caller == "native" else None

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        if self.channel is not None:
            await self.channel.__aexit__(*error)

    async def call(self, kind=UNARY, requests=(b"",), *, path=None, metadata=None, timeout=None):
        """Send all requests, read all replies, and return the Outcome. The default path is a method of `Probe`."""
        path = path or f"/laws.Probe/{kind.name}"
        requests = [bytes(request) for request in requests]
        if self.caller == "native":
            return await self._call_natively(path, kind, requests, metadata, timeout)
        if kind is Cardinality.STREAM_STREAM:
            pytest.skip("a method that streams in both directions needs gRPC over HTTP/2")
        headers, body = http_request(self.caller, kind, requests, timeout)
        return await asyncio.to_thread(self._post, path, headers | (metadata or {}), body)

    async def _call_natively(self, path, kind, requests, metadata, timeout):
        replies = []
        try:
            async with self.channel.request(path, kind, bytes, bytes, metadata=metadata, timeout=timeout) as call:
                for number, request in enumerate(requests, 1):
                    await call.send_message(request, end=number == len(requests))
                if not requests:
                    await call.send_request(end=True)
                while (reply := await call.recv_message()) is not None:
                    replies.append(reply)
        except OrbitError as error:
            return Outcome(error.code.name, error.message, replies)
        return Outcome("OK", "", replies)

    def _post(self, path, headers, body):
        with closing(HTTPConnection(self.host, self.served.http_port, timeout=PATIENCE)) as connection:
            connection.request("POST", path, iter([body]) if self.caller.endswith("chunked") else body, headers)
            response = connection.getresponse()
            return http_outcome(response.status, response.headers, response.read())


def http_request(caller, kind, requests, timeout=None):
    """Return the headers and the body of a call over plain HTTP, without the headers for its length."""
    framed = b"".join(PREFIX.pack(0, len(request)) + request for request in requests)
    if caller.startswith("web"):
        deadline = {} if timeout is None else {"grpc-timeout": f"{round(timeout * 1000)}m"}
        return {"content-type": "application/grpc-web+proto", **deadline}, framed
    deadline = {} if timeout is None else {"connect-timeout-ms": str(round(timeout * 1000))}
    if kind is UNARY:
        return {"content-type": "application/proto", **deadline}, requests[0]
    return {"content-type": "application/connect+proto", **deadline}, framed


def http_outcome(status, headers, body):
    """Return the Outcome in a whole response of gRPC-Web or Connect."""
    content_type = headers["content-type"]
    if status != 200:
        assert content_type == "application/json", (status, body)
        return _connect_outcome(json.loads(body), [])
    if content_type == "application/proto":
        return Outcome("OK", "", [body])
    replies, end, at = [], b"", 0
    while at < len(body):
        flags, size = PREFIX.unpack_from(body, at)
        at += PREFIX.size + size
        if flags & 0x82:
            end = body[at - size : at]
        else:
            replies.append(body[at - size : at])
    if content_type.startswith("application/connect"):
        return _connect_outcome(json.loads(end).get("error", {"code": "ok"}), replies)
    trailers = dict(line.split(":", 1) for line in end.decode().splitlines()) or headers
    return Outcome(
        Status(int(trailers["grpc-status"])).name, unquote(trailers.get("grpc-message", "").strip()), replies
    )


def _connect_outcome(error, replies):
    return Outcome(error["code"].upper().replace("CANCELED", "CANCELLED"), error.get("message", ""), replies)
