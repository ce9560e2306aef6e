"""A member of a Raft service without a node, for 0.14.0 and later. It keeps a journal of lines.

`python -m releases.journal NAME PORT ADDRESSES` runs until its stdin closes. It answers one line of JSON on each
connection to PORT.
"""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import closing, suppress
from typing import Any

import orbit_lite
from orbit_lite import GrpcRaftTransport, NodeId, OrbitError, RaftConfig, RaftConsensus, start_raft_server
from orbit_lite.storage import SqliteLogStore

#: A member that was away needs a snapshot soon.
CONFIG = RaftConfig(snapshot_entries=40, snapshot_trailing_entries=0)


class Journal:
    """Answers each line with its place.

    Attributes:
        restored: the number of lines in the last snapshot that was restored.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.restored = 0

    def apply(self, index: int, data: bytes) -> bytes:
        self.lines.append(data.decode())
        return b"%d" % (len(self.lines) - 1)

    def snapshot(self) -> bytes:
        return json.dumps(self.lines).encode()

    def restore(self, data: bytes) -> None:
        self.lines = json.loads(data)
        self.restored = len(self.lines)


async def answer(consensus: RaftConsensus, journal: Journal, request: dict[str, Any]) -> dict[str, Any]:
    if "line" in request:
        line = request.pop("line").encode()
        return {"place": int(await consensus.propose("journal", line, timeout=5, **request))}
    if "leader" in request:
        await consensus.transfer_leadership(NodeId(request["leader"]))
    await consensus.read(timeout=5)
    return {
        "lines": journal.lines,
        "restored": journal.restored,
        "applied": consensus.applied_index,
        "first_index": consensus.status().first_index,
        "leads": consensus.is_leader(),
    }


async def main(name: str, port: str, table: str) -> None:
    me, journal = NodeId(name), Journal()
    addresses = {NodeId(key): address for key, address in json.loads(table).items()}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            try:
                reply = await answer(consensus, journal, json.loads(await reader.readline()))
            except OrbitError as error:
                reply = {"error": type(error).__name__}
            writer.write(json.dumps(reply).encode())

    with SqliteLogStore.open(name) as store:
        consensus = RaftConsensus(me, list(addresses), CONFIG, store=store, machines={"journal": journal})
        async with GrpcRaftTransport(me, addresses) as transport, consensus:
            await consensus.start(transport)
            async with await start_raft_server(consensus, addresses[me]):
                with closing(await asyncio.start_server(serve, "127.0.0.1", int(port))):
                    print(orbit_lite.__file__, flush=True)
                    await asyncio.to_thread(sys.stdin.read)
    if consensus.failure is not None:
        raise consensus.failure


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
