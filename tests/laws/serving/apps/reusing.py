"""A service whose thread overwrites the buffers of each reply before that reply is encoded."""

from array import array
from dataclasses import dataclass

import betterproto
from probe import Probe

from orbit_lite.rpc import ServerApp, in_thread


@dataclass(eq=False, repr=False)
class Page(betterproto.Message):
    data: bytes = betterproto.bytes_field(1)
    numbers: list[int] = betterproto.int32_field(2)  # noqa: RUF009
    pages: list["Page"] = betterproto.message_field(3)  # noqa: RUF009


class Reusing(Probe):
    message_type = Page
    data = bytearray(1)
    numbers = array("i", [0])

    @in_thread
    def fill(self, number):
        self.data[0] = self.numbers[0] = number
        return Page(data=memoryview(self.data), numbers=self.numbers, pages=[Page(data=self.data)])

    async def handle(self, stream):
        [request] = [request async for request in stream]
        reply = await self.fill(request.numbers[0])
        await self.fill(99)  # the next caller's turn, which under load comes first by chance
        await stream.send_message(reply)


app = ServerApp([Reusing()])
