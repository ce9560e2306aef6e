"""Requests to the application of the admin port, and a node that stands in for a real one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, MutableMapping
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.node.admin.page.application import Application
from orbit_lite.telemetry import Sample


@dataclass
class Health:
    problems: tuple[str, ...] = ()
    is_live: bool = True


class Node:
    """A node that shows two looks at its cluster."""

    names = frozenset({"db-1"})

    def __init__(self) -> None:
        self.health = Health()

    def about(self) -> Mapping[str, str]:
        return {"version": "1.2.3"}

    def readiness(self) -> Health:
        return self.health

    def warnings(self) -> list[str]:
        return ["the certificate expires in 7 days"]

    def samples(self) -> list[Sample]:
        return [Sample("orbit_raft_term", 3)]

    async def act(self, token: str, request: Mapping[str, str]) -> str:
        return f"{token} {request['do']}"

    async def watch(self, token: str) -> AsyncIterator[bytes]:
        yield b"1"
        yield b"2"


@dataclass
class Answer:
    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""


async def ask(
    application: Application, path: str, method: str = "GET", client: str = "::1", **headers: str | None
) -> Answer:
    """Make a request as uvicorn hands it over."""
    path, _, query = path.partition("?")
    named = {"host": "localhost:8080", **{name.replace("_", "-"): value for name, value in headers.items()}}
    scope = {
        "method": method,
        "path": path,
        "client": (client, 1),
        "query_string": query.encode(),
        "headers": [(name.encode(), value.encode()) for name, value in named.items() if value is not None],
    }
    answer = Answer()

    async def receive() -> MutableMapping[str, Any]:
        return await asyncio.get_running_loop().create_future()  # type: ignore[no-any-return]  # the client stays

    async def send(message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            answer.status = message["status"]
            answer.headers = {name.decode(): value.decode() for name, value in message["headers"]}
        else:
            answer.body += message["body"]

    await application(scope, receive, send)
    return answer
