"""Kills the server in the middle of 200 calls, starts it again, and counts the answers."""

import asyncio
import platform
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from client import connect, make_each_kind_of_call
from notes_proto.notes import Note, NoteId, NotesStub

PORT = 50051
CALLS = 200


@asynccontextmanager
async def server_process() -> AsyncIterator[None]:
    """Start the server, wait until it listens, and kill it at the end of the block."""
    command = [sys.executable, "-m", "orbit_lite", "run", "server:Notes"]
    options = [f"--grpc-port={PORT}", "--log-level=warning"]
    process = await asyncio.create_subprocess_exec(
        *command, *options, stdout=asyncio.subprocess.PIPE
    )
    try:
        if process.stdout is None or not await process.stdout.readline():
            raise RuntimeError("the server did not start")
        yield
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def get_later(notes: NotesStub, delay: float) -> Note:
    await asyncio.sleep(delay)
    return await notes.get(NoteId(id=1))


async def main() -> None:
    print("on", platform.python_implementation())
    async with connect(f"127.0.0.1:{PORT}") as notes:
        async with server_process():
            await make_each_kind_of_call(notes)
            delays = [number * 0.01 for number in range(CALLS)]
            calls = [asyncio.create_task(get_later(notes, delay)) for delay in delays]
            await calls[CALLS // 2]
        print(f"the server is killed after {sum(call.done() for call in calls)} calls")
        async with server_process():
            print("the server is back")
            replies = await asyncio.gather(*calls)  # raises if any call has failed
        print(f"{len(replies)} of {CALLS} calls were answered")


if __name__ == "__main__":
    asyncio.run(main())
