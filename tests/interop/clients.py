"""What the tests ask of a client, whichever implementation it is."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol


@dataclass
class Outcome:
    """What came of a call. details: reasons of google.rpc.ErrorInfo."""

    replies: list[str] = field(default_factory=list)
    status: int = 0
    message: str = ""
    details: list[str] = field(default_factory=list)
    initial: list[tuple[str, str | bytes]] = field(default_factory=list)
    trailing: list[tuple[str, str | bytes]] = field(default_factory=list)


Cancel = Callable[[], Awaitable[None]]


class Client(Protocol):
    """One implementation's client."""

    async def call(
        self, method: str, texts: Sequence[str], *, timeout: float | None = None, metadata: Any = None
    ) -> Outcome:
        """Send all texts, receive all replies."""
        ...

    async def chat(self, texts: Sequence[str]) -> Cancel:
        """Open a Chat, send texts, wait for the reply to the first; gives what cancels the call."""
        ...


@dataclass
class Watch:
    """What the service saw of its callers."""

    hanging: asyncio.Event = field(default_factory=asyncio.Event)
    cancelled: asyncio.Event = field(default_factory=asyncio.Event)

    def see(self, event: str) -> None:
        """Set the event of that name."""
        {"hanging": self.hanging, "cancelled": self.cancelled}[event].set()


@dataclass
class Connected:
    """A client of one implementation and a server of another, one of them ours."""

    client: Client
    watch: Watch
    client_kind: str
    server_kind: str
    port: int
