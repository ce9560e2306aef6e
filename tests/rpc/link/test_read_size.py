"""How much a server reads from a connection at once."""

from orbit_lite.rpc import Server
from orbit_lite.rpc.link.ready_queue import ReadyQueue
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import connected_to


async def test_an_overloaded_server_reads_as_much_at_once_as_any_other():
    """A large request gets one read for each visit, so a smaller read would slow it down in proportion."""
    large = bytes(range(256)) * 4000
    server = Server([Service(message=bytes)])
    async with connected_to(server) as channel:
        await channel.unary_unary(PATH, large, bytes)
        (connection,) = server._connections.open
        usual = len(connection.get_buffer(-1))

        connection.settings.quota.shorten(ReadyQueue())
        assert len(connection.get_buffer(-1)) == usual
        assert await channel.unary_unary(PATH, large, bytes) == large
