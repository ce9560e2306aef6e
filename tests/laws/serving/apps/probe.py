"""What the apps of all laws share. A server imports the files of this folder as top-level modules."""

from dataclasses import dataclass
from pathlib import Path

import betterproto
from grpclib.const import Cardinality, Handler


@dataclass(eq=False, repr=False)
class Note(betterproto.Message):
    text: str = betterproto.string_field(1)


def record(event):
    """Add a line to the server's `events`, from any of its processes."""
    with Path("events").open("a", encoding="utf-8") as events:
        events.write(f"{event}\n")


class Probe:
    """A service with a method of each kind, named after the kind. Subclasses override `handle`."""

    name = "laws.Probe"
    message_type = Note

    async def handle(self, stream):
        """Reply with the last request."""
        requests = [request async for request in stream]
        await stream.send_message(requests[-1])

    def __mapping__(self):
        return {
            f"/{self.name}/{kind.name}": Handler(self.handle, kind, self.message_type, self.message_type)
            for kind in Cardinality
        }
