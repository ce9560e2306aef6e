"""What the tests of outages and of strangers share: a link to the database that can fail, and short waits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from urllib.parse import urlsplit

import pytest


class Link:
    """One node's way to the database. url: the node's `state`. executed: the statements that it has carried."""

    def __init__(self, port: int) -> None:
        self.url = ""
        self.executed = 0
        self._port = port
        self._is_cut = False
        self._flows = asyncio.Event()
        self._flows.set()
        self.tasks: set[asyncio.Task[None]] = set()

    def cut(self) -> None:
        """Break all connections, and refuse new ones."""
        self._is_cut = True
        for task in self.tasks:
            task.cancel()

    def freeze(self) -> None:
        """Keep the connections, and carry nothing."""
        self._flows.clear()

    def mend(self) -> None:
        self._is_cut = False
        self._flows.set()

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_cut:
            writer.close()
            return
        task = asyncio.create_task(self._serve(reader, writer))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        task.add_done_callback(lambda _: writer.close())

    async def _serve(self, from_node: asyncio.StreamReader, to_node: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            from_server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
            with closing(to_server):
                await asyncio.gather(self._carry(from_node, to_server), self._carry(from_server, to_node))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                await self._flows.wait()
                self.executed += data.count(b"E\0\0\0\x09\0\0\0\0\0")  # the message Execute
                writer.write(data)


@asynccontextmanager
async def link_to(database_url: str) -> AsyncIterator[Link]:
    port = urlsplit(database_url).port
    link = Link(port)
    with closing(await asyncio.start_server(link.accept, "127.0.0.1")) as server:
        link.url = database_url.replace(f":{port}/", f":{server.sockets[0].getsockname()[1]}/")
        try:
            yield link
        finally:
            link.cut()
            await asyncio.gather(*link.tasks, return_exceptions=True)


def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nodes give up on the database, look at it, and look after their runs within fractions of a second."""
    monkeypatch.setattr("orbit_lite._store.journal._PATIENCE", 0.3)
    monkeypatch.setattr("orbit_lite._store.postgres.store._READ_PATIENCE", 0.1)
    monkeypatch.setattr("orbit_lite._store.postgres.upkeep._PROBE", 0.1)
    monkeypatch.setattr("orbit_lite.node.cluster.database._CHECK_INTERVAL", 0.1)
    monkeypatch.setattr("orbit_lite._actors.workflows.activation.host._MIN_RECOVERY_DELAY", 200)
    monkeypatch.setattr("orbit_lite._actors.workflows.activation.host._MAX_RECOVERY_DELAY", 200)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(45):
        while not condition():  # noqa: ASYNC110  # the tests wait for many kinds of things
            await asyncio.sleep(0.01)
