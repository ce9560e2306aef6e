"""A service that tells which process has called it, and which one answers."""

import os
import time
from pathlib import Path

from probe import Note, Probe, record

from orbit_lite.rpc import ServerApp


class Plugin(Probe):
    def __guard__(self, call):
        record(f"guard {call.peer.uid} {call.peer.gid} {call.peer.pid}")
        return True

    async def handle(self, stream):
        note = await stream.recv_message()
        record(f"call {note.text}")
        await stream.send_message(Note(str(os.getpid())))


def app():
    return ServerApp([Plugin()])


def held_up():
    """Start only once the test has made the file `go`, and fail if that has any content."""
    record("starting")
    while not Path("go").exists():
        time.sleep(0.01)
    if Path("go").stat().st_size:
        raise LookupError("no database")
    return app()


def in_another_folder():
    os.chdir("other")
    return app()
