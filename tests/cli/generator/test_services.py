"""What generated stubs and base classes do beyond betterproto's."""

import asyncio
import re
import threading
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, create_autospec

import betterproto
import betterproto.lib.google.protobuf
import pytest
from grpclib.testing import ChannelFor

from orbit_lite import BalancedChannel, Channel, ConnectionPool, SerializationError, Server
from orbit_lite.codec.well_known import Empty
from orbit_lite.rpc import Deadline, Internal, Unimplemented, current_call, in_thread, open_call
from orbit_proto.grpc.health.v1 import HealthStub
from tests.helpers.loopback import listening

SCHEMA = Path(__file__).parents[2] / "docs/annotated/programs/notes.proto"


@pytest.fixture(scope="module")
def notes(make):
    return make(SCHEMA.read_text(encoding="utf-8")).module("notes")


@pytest.fixture
def service(notes):
    class Notes(notes.NotesBase):
        async def add(self, note):
            current_call().add_trailing_metadata(current_call().metadata)
            return notes.Count(len(note.text)) if note.text else None

        async def clear(self, empty):
            assert empty == Empty()

        async def list(self, empty):
            yield notes.Note("only")

        async def upload(self, requests):
            return notes.Count(len([note async for note in requests]))

        async def chat(self, requests):
            async for note in requests:
                yield notes.Count(len(note.text))

    return Notes()


@asynccontextmanager
async def channel_to(service, kind=Channel):
    async with listening(Server([service])) as server, kind(server.addresses[0]) as channel:
        yield channel


@asynccontextmanager
async def pooled(address):
    async with ConnectionPool() as pool:
        yield pool.channel(address)


@pytest.mark.parametrize("kind", [Channel, pooled, BalancedChannel])
async def test_open_call_makes_each_kind_of_call(notes, service, kind):
    async with channel_to(service, kind) as channel:
        stub = notes.NotesStub(channel)
        for method, request, reply in [
            (stub.add, notes.Note("four"), notes.Count(4)),
            (stub.list, Empty(), notes.Note("only")),
            (stub.upload, notes.Note("four"), notes.Count(1)),
            (stub.chat, notes.Note("four"), notes.Count(4)),
        ]:
            async with open_call(method) as call:
                await call.send_message(request, end=True)
                assert [message async for message in call] == [reply]


async def test_open_call_takes_the_defaults_of_the_stub_unless_it_has_its_own(notes, service):
    async with channel_to(service) as channel:
        stub = notes.NotesStub(channel, timeout=1000, metadata={"from": "stub"})
        for options, origin, most in [
            ({}, "stub", 1000),
            ({"timeout": 2000, "metadata": {"from": "call"}}, "call", 2000),
        ]:
            async with open_call(stub.add, **options) as call:
                await call.send_message(notes.Note("a"))
                await call.recv_message()
            assert call.trailing_metadata == {"from": origin}
            assert most - 500 < call.deadline.remaining() <= most
        deadline = Deadline.after(5)
        assert open_call(notes.NotesStub(channel, deadline=deadline).chat).deadline == deadline


async def test_open_call_finds_the_methods_of_each_inherited_stub(notes):
    class Both(notes.NotesStub, HealthStub):
        pass

    stub = Both(Channel())
    assert open_call(stub.list).method.path == "/notes.Notes/List"
    assert open_call(stub.check).method.path == "/grpc.health.v1.Health/Check"


def test_open_call_says_what_it_needs(notes):
    class Older(betterproto.ServiceStub):
        async def add(self, note):
            pass

    with pytest.raises(TypeError, match=r"Older\.add .* generate the stub again"):
        open_call(Older(Channel()).add)
    for wrong in notes.NotesStub.add, notes.NotesStub(Channel()).chat([]), "/notes.Notes/Add", AsyncMock():
        with pytest.raises(TypeError, match=r"as in open_call\(stub.get\)"):
            open_call(wrong)


@pytest.mark.parametrize("connect", [channel_to, lambda service: ChannelFor([service])], ids=["ours", "grpclib"])
async def test_empty_may_be_left_out_on_both_sides(notes, service, connect):
    async with connect(service) as channel:
        stub = notes.NotesStub(channel)
        assert await stub.clear() == await stub.clear(Empty()) == Empty()
        assert [note.text async for note in stub.list()] == ["only"]


async def test_no_other_reply_may_be_left_out(notes, service):
    async with channel_to(service) as channel:
        with pytest.raises(Internal):
            await notes.NotesStub(channel).add(notes.Note())


async def test_mocks_take_the_request_by_its_name(notes):
    for cls in notes.NotesBase, notes.NotesStub:
        mock = create_autospec(cls, instance=True)
        await mock.add(note=notes.Note("a"))
        mock.add.assert_awaited_once_with(notes.Note("a"))


async def test_a_thread_learns_that_its_caller_has_left(notes):
    has_begun = threading.Event()
    has_noticed = threading.Event()

    class Patient(notes.NotesBase):
        @in_thread
        def clear(self, empty):
            while not current_call().is_over:
                has_begun.set()
                has_noticed.wait(0.005)
            has_noticed.set()

    async with channel_to(Patient()) as channel:
        call = asyncio.create_task(notes.NotesStub(channel).clear(timeout=1000))
        assert await asyncio.to_thread(has_begun.wait, 60)
        assert not has_noticed.is_set()
        call.cancel()
        assert await asyncio.to_thread(has_noticed.wait, 60)


async def test_a_method_that_is_not_overridden_gets_one_warning(notes, caplog):
    class Misspelt(notes.NotesBase):
        async def clear(self, empty):  # left out on purpose
            return await super().clear(empty)

    async with channel_to(Misspelt()) as channel:
        stub = notes.NotesStub(channel)
        for _ in range(2):
            for call in stub.add(notes.Note()), stub.clear(), anext(stub.list()):
                with pytest.raises(Unimplemented):
                    await call
    assert re.findall(r"Misspelt does not define `async def (\w+)`", caplog.text) == ["add", "list"]


async def test_a_request_of_another_type_raises_and_another_class_of_the_same_type_passes(make, notes, service):
    copy = make(SCHEMA.read_text(encoding="utf-8"))
    async with channel_to(service) as channel:
        stub = notes.NotesStub(channel)
        for same in copy.module("notes").Note("a"), copy.theirs("notes.Note")(text="a"), bytes(notes.Note("a")):
            assert await stub.add(same) == notes.Count(1)
        with pytest.raises(SerializationError, match=r"takes google\.protobuf\.Empty, but the request is notes\.Note"):
            await stub.clear(notes.Note())
        with pytest.raises(SerializationError, match=r"takes google\.protobuf\.Empty, but the request is notes\.Count"):
            await anext(stub.list(copy.theirs("notes.Count")()))
        assert await stub.clear(betterproto.lib.google.protobuf.Empty()) == Empty()
