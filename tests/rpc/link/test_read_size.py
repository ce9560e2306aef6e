"""How much a server reads from a connection at once."""

from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import Server
from orbit_lite.rpc.link.ready_queue import ReadyQueue
from tests.helpers.loopback import connected_to


class Echo:
    connection = None

    async def echo(self, call):
        self.connection = call.stream.connection
        await call.send_message(await call.recv_message())

    def __mapping__(self):
        return {"/test.Echo/Echo": Handler(self.echo, Cardinality.UNARY_UNARY, bytes, bytes)}


async def test_an_overloaded_server_reads_as_much_at_once_as_any_other():
    """A large request gets one read for each visit, so a smaller read would slow it down in proportion."""
    echo, large = Echo(), bytes(range(256)) * 4000
    async with connected_to(Server([echo])) as channel:
        await channel.unary_unary("/test.Echo/Echo", large, bytes)
        connection = echo.connection
        usual = len(connection.get_buffer(-1))

        connection.settings.quota.shorten(ReadyQueue())
        assert len(connection.get_buffer(-1)) == usual
        assert await channel.unary_unary("/test.Echo/Echo", large, bytes) == large
