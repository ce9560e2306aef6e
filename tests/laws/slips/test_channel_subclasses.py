"""What a program for grpclib overrides in its channel either runs, or is refused."""

import pytest

from orbit_lite import rpc
from orbit_lite.codec import ServiceStub
from tests.laws.neighbours.scene import KINDS, PATHS, STUBS, WORD, Echo


class Overriding(rpc.Channel):
    def request(self, name, *arguments, **options):
        self.paths.append(name)
        return super().request(name, *arguments, **options)


class Wrapping:
    def __init__(self, address):
        self._channel = rpc.Channel(address)

    def __getattr__(self, name):
        return getattr(self._channel, name)

    def request(self, name, *arguments, **options):
        self.paths.append(name)
        return self._channel.request(name, *arguments, **options)


@pytest.mark.parametrize("make_channel", [Overriding, Wrapping])
@pytest.mark.parametrize("stub", STUBS)
async def test_each_call_of_a_stub_passes_an_overridden_request(make_channel, stub):
    async with Echo() as echo:
        await echo.start()
        channel = make_channel(echo.address)
        echo.push_async_callback(channel.close)
        channel.paths = []
        for kind in KINDS:
            assert await STUBS[stub](channel, kind, [WORD], 60) == [WORD]
        assert channel.paths == list(PATHS.values())


async def test_a_subclass_may_have_a_connector_and_a_finalizer_of_its_own():
    class Proxied(rpc.Channel):
        def __init__(self, address):
            super().__init__(address)
            self._connector = "socks5"

        def __del__(self):
            super().__del__()

    async with Echo() as echo:
        await echo.start()
        async with Proxied(echo.address) as channel:
            assert await channel.unary_unary(PATHS["unary_unary"], WORD, type(WORD)) == WORD
        channel.__del__()


async def test_a_stub_calls_the_channel_that_was_last_assigned_to_it():
    async with Echo() as first, Echo() as second:
        await first.start()
        await second.start()
        async with rpc.Channel(first.address) as old, rpc.Channel(second.address) as new:
            stub = ServiceStub(old)
            stub.channel = new
            assert await stub._unary_unary(PATHS["unary_unary"], WORD, type(WORD)) == WORD
        assert (first.attempts, second.attempts) == (0, 1)
