"""Requests of the standard library's HTTP client to an ASGI application."""

import asyncio
from contextlib import closing
from http.client import HTTPConnection

from tests.rpc.web.hosting import hosted
from tests.rpc.web.service import CALL

JSON, PROTO, STREAM, WEB = (f"application/{name}" for name in ("json", "proto", "connect+json", "grpc-web"))


async def post(app, body=b'"hi"', kind=JSON, path=CALL, *, method="POST", **headers):
    """Return the status, the headers and the body of the response. A list is sent without a length."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}

    def request(port):
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request(method, path, body, headers | ({"content-type": kind} if kind else {}))
            with connection.getresponse() as response:
                return response.status, response.headers, response.read()

    async with hosted(app) as host:
        return await asyncio.to_thread(request, host.port)
