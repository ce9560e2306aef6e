"""Relays on loopback in front of nodes, which cut a node off as a network does: bytes stop, and nothing is closed.

They find the process behind a connection in /proc, so they need Linux.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from orbit_lite._base.background import Tasks

HOST = "127.0.0.1"
#: Stands for each process that is no node.
CLIENT = -1
#: Bytes of the largest packet that passes where large packets are lost.
MTU = 1400


class Relays:
    """pids: returns the process ids of the nodes. Nodes are named by their position in it."""

    def __init__(self, pids: Callable[[], Sequence[int]]) -> None:
        self._pids = pids
        self._cut: set[tuple[int, int]] = set()
        self._lossy: set[tuple[int, int]] = set()
        self._healed = asyncio.Event()
        self._servers: list[asyncio.Server] = []
        self._tasks = Tasks()

    async def open(self, node: int, port: int) -> int:
        """Return the port of a new relay to the node's port."""
        server = await asyncio.start_server(partial(self._accept, node, port), HOST, 0)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    def cut(self, ways: set[tuple[int, int]]) -> None:
        """Stop all bytes from these senders to these receivers."""
        self._cut = ways
        self._healed.clear()

    def lose_large(self, ways: set[tuple[int, int]]) -> None:
        """Stop each connection from these senders to these receivers at its first large packet, as a wrong MTU does."""
        self._lossy = ways
        self._healed.clear()

    def heal(self) -> None:
        self._cut, self._lossy = set(), set()
        self._healed.set()

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        await self._tasks.cancel()

    def _accept(self, node: int, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.spawn(self._relay(node, port, reader, writer), "relay")

    async def _relay(self, node: int, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            caller = self._owner(writer.get_extra_info("peername")[1])
            if {(caller, node), (node, caller)} & self._cut:  # TCP's handshake needs both directions
                await self._healed.wait()
            from_node, to_node = await asyncio.open_connection(HOST, port)
            await asyncio.gather(
                self._copy(reader, to_node, (caller, node)), self._copy(from_node, writer, (node, caller))
            )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: tuple[int, int]) -> None:
        with contextlib.closing(writer):
            while True:
                try:
                    data = await reader.read(1 << 16)
                except OSError:
                    data = b""
                if way in self._cut or (way in self._lossy and len(data) > MTU):
                    await self._healed.wait()
                if not data or writer.is_closing():
                    return
                writer.write(data)

    def _owner(self, port: int) -> int:
        """Return the node whose connection comes from this port, or CLIENT."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()]
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for node, pid in enumerate(self._pids()):
            for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
                with contextlib.suppress(OSError):  # closed meanwhile
                    if str(descriptor.readlink()) in sockets:
                        return node
        return CLIENT
