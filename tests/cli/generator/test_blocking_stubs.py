"""The blocking stub that the generator writes for each service."""

import asyncio
import inspect
import subprocess
import sys
import threading
import typing
from contextlib import asynccontextmanager, closing
from unittest.mock import create_autospec

import pytest

from orbit_lite import BalancedChannel, Channel, ConfigurationError, ConnectionPool, SerializationError, Server
from orbit_lite.codec.well_known import Empty
from orbit_lite.rpc import BlockingChannel, Deadline, DeadlineExceeded, Replies, current_call
from tests.helpers.loopback import listening

SCHEMA = """
syntax = "proto3";
package notes;
import "google/protobuf/empty.proto";
message Note { string text = 1; }
message Count { int32 notes = 1; }
// Keeps notes.
service Notes {
  // Says who calls.
  rpc Add(Note) returns (Note);
  rpc List(google.protobuf.Empty) returns (stream Note);
  rpc Upload(stream Note) returns (Count);
  rpc Chat(stream Note) returns (stream Count);
  rpc Channel(google.protobuf.Empty) returns (google.protobuf.Empty) { option deprecated = true; }
}
"""


@pytest.fixture(scope="module")
def notes(make):
    return make(SCHEMA).module("notes")


@asynccontextmanager
async def served(notes):
    def caller():
        return notes.Note(current_call().metadata.get("x-user", "nobody"))

    class Notes(notes.NotesBase):
        async def add(self, note):
            if note.text == "wait":
                await asyncio.Event().wait()
            return caller()

        async def list(self, empty):
            current_call().add_trailing_metadata({"x-end": "yes"})
            yield caller()

        async def upload(self, requests):
            return notes.Count(len([note async for note in requests]))

        async def chat(self, requests):
            async for note in requests:
                yield notes.Count(len(note.text))

        async def channel(self, empty):
            pass

    async with listening(Server([Notes()])) as server, BlockingChannel(server.addresses[0]) as channel:
        yield channel


async def in_a_thread(notes, program):
    async with served(notes) as channel:
        return await asyncio.to_thread(program, channel)


@pytest.mark.parametrize("is_wrapped", [False, True])
async def test_it_makes_each_kind_of_call(notes, is_wrapped):
    def program(channel):
        stub = channel.stub(notes.NotesBlockingStub) if is_wrapped else notes.NotesBlockingStub(channel)
        assert stub.add(note=notes.Note()) == notes.Note("nobody")
        with stub.list() as replies:
            assert list(replies) == [notes.Note("nobody")]
            assert replies.trailing_metadata["x-end"] == "yes"
        assert stub.upload(notes.Note() for _ in range(3)) == notes.Count(3)
        assert list(stub.chat([notes.Note("a"), notes.Note("ab")])) == [notes.Count(1), notes.Count(2)]
        with pytest.deprecated_call(match=r"Notes\.channel_"):
            assert stub.channel_() == Empty()

    await in_a_thread(notes, program)


async def test_a_calls_options_replace_those_of_the_stub(notes):
    def program(channel):
        stub = notes.NotesBlockingStub(channel, timeout=0.01, metadata={"x-user": "ada"})
        assert stub.add(notes.Note(), timeout=60).text == "ada"
        assert stub.add(notes.Note(), timeout=60, metadata={"x-user": "bob"}).text == "bob"
        with pytest.raises(DeadlineExceeded):
            stub.add(notes.Note("wait"))
        with pytest.raises(DeadlineExceeded):
            notes.NotesBlockingStub(channel).add(notes.Note("wait"), deadline=Deadline.after(0.01))

    await in_a_thread(notes, program)


async def test_a_download_keeps_the_metadata_that_the_stub_had_at_its_call(notes):
    users = [str(number) for number in range(20)]

    def program(channel):
        stub = notes.NotesBlockingStub(channel, metadata={})
        downloads = []
        for user in users:
            stub.metadata["x-user"] = user
            downloads.append(stub.list())
        return [note.text for download in downloads for note in download]

    assert await in_a_thread(notes, program) == users


async def test_a_subclass_runs_in_its_callers_thread_and_keeps_what_it_assigns(notes):
    current = threading.local()

    class Numbering(notes.NotesBlockingStub):
        sent = 0

        def add(self, note):
            self.sent += 1
            return super().add(note, metadata={"x-user": f"{current.user} {self.sent}"})

    def program(channel):
        current.user = "ada"
        stub = Numbering(channel)
        return [stub.add(notes.Note()).text for _ in range(3)]

    assert await in_a_thread(notes, program) == ["ada 1", "ada 2", "ada 3"]


async def test_a_plain_method_of_an_asyncio_stub_runs_in_its_callers_thread(notes):
    current = threading.local()

    class Signing(notes.NotesStub):
        def add(self, note, **options):
            return super().add(note, metadata={"x-user": getattr(current, "user", "public")})

        def list(self, empty, **options):
            return super().list(empty, metadata={"x-user": getattr(current, "user", "public")})

        def upload(self, requests, **options):
            return "no coroutine"

    def program(channel):
        current.user = "ada"
        assert channel.call(Signing(channel).add, notes.Note()).text == "ada"
        stub = channel.stub(Signing)
        assert stub.add(notes.Note()).text == "ada"
        assert [note.text for note in stub.list()] == ["ada"]
        with pytest.raises(TypeError, match="plain method: must be a coroutine, not str"):
            stub.upload([])

    await in_a_thread(notes, program)


async def test_a_plain_method_that_makes_tasks_on_the_callers_loop_fails_and_leaves_none(notes):
    class Doubling(notes.NotesStub):
        def add(self, note, **options):
            return asyncio.gather(super().add(note), super().add(note))

    def program(channel):
        with asyncio.Runner() as runner:  # it gives the thread an event loop, which does not run
            with pytest.raises(TypeError, match=r"not _GatheringFuture; write `async def`"):
                channel.stub(Doubling).add(notes.Note())
            tasks = asyncio.all_tasks(runner.get_loop())
            assert [task.cancelling() for task in tasks] == [1, 1]

    await asyncio.wait_for(in_a_thread(notes, program), 10)


@pytest.mark.parametrize("make_task", [asyncio.gather, asyncio.create_task])
async def test_a_plain_method_that_makes_tasks_without_a_loop_is_told_to_be_async(notes, make_task):
    class Eager(notes.NotesStub):
        def add(self, note, **options):
            with closing(super().add(note)) as work:
                return make_task(work)

    def program(channel):
        with pytest.raises(TypeError, match=r"Eager\.add runs in the caller's thread.*write `async def`"):
            channel.stub(Eager).add(notes.Note())

    await in_a_thread(notes, program)


async def test_a_plain_method_that_collects_a_stream_is_told_to_be_async(notes):
    async def collect(replies):
        return [reply async for reply in replies]

    class Collecting(notes.NotesStub):
        def list(self, empty, **options):
            return collect(super().list(empty))

    def program(channel):
        with pytest.raises(TypeError, match="must be an async generator, not coroutine; write `async def`"):
            channel.stub(Collecting).list()

    await in_a_thread(notes, program)


def test_a_method_of_a_blocking_stub_is_not_for_the_channels_call(notes):
    with BlockingChannel("127.0.0.1:1") as channel, pytest.raises(TypeError, match="call it directly"):
        channel.call(notes.NotesBlockingStub(channel).add, notes.Note())


async def test_a_wrong_request_is_refused(notes):
    async def requests():
        yield notes.Note()

    def program(channel):
        stub = notes.NotesBlockingStub(channel)
        with pytest.raises(SerializationError, match=r"takes notes\.Note, but the request is notes\.Count"):
            stub.add(notes.Count())
        for method in stub.upload, stub.chat:
            with pytest.raises(TypeError, match="requests: must be an iterable of messages, not Note"):
                method(notes.Note())
            with pytest.raises(ConfigurationError, match="asynchronous iterable"):
                method(requests())

    await in_a_thread(notes, program)


async def test_a_channel_of_asyncio_is_refused_at_once(notes):
    address = "127.0.0.1:1"  # nothing dials it
    async with Channel(address) as plain, ConnectionPool() as pool, BalancedChannel(address) as balanced:
        for channel in plain, pool.channel(address), balanced:
            with pytest.raises(TypeError, match=r"must be a BlockingChannel, not \w+; with asyncio, use NotesStub$"):
                notes.NotesBlockingStub(channel)


def test_a_stub_without_a_channel_fails_only_at_a_call(notes):
    stub = notes.NotesBlockingStub(None)
    with pytest.raises(TypeError, match="must be a BlockingChannel, not NoneType"):
        stub.add(notes.Note())


def test_mocks_and_editors_understand_it(notes):
    cls = notes.NotesBlockingStub
    assert (inspect.getdoc(cls), inspect.getdoc(cls.add)) == ("Keeps notes.", "Says who calls.")
    assert typing.get_type_hints(cls.chat)["return"] == Replies[notes.Count]
    stub = create_autospec(cls, instance=True)
    stub.add.return_value = notes.Note("mocked")
    assert stub.add(notes.Note(), timeout=1).text == "mocked"
    with pytest.raises(TypeError):
        stub.add(notes.Note(), timeuot=1)
    assert not hasattr(stub, "ad")


@pytest.mark.parametrize(
    ("declaration", "key"),
    [
        ("message ShopBlockingStub {}", "ShopBlockingStub"),
        ("message shop_blocking_stub {}", "shop_blocking_stub"),
        ("service ShopBlocking { rpc Other(M) returns (M); }", None),
    ],
)
def test_another_class_keeps_its_name_beside_it(make, declaration, key):
    made = make(f"syntax = 'proto3'; message M {{}} service Shop {{ rpc Get(M) returns (M); }} {declaration}")
    module = made.module()
    if key is None:
        assert inspect.iscoroutinefunction(module.ShopBlockingStub.other)
    else:
        assert module.ShopBlockingStub is made.classes[key]
    with pytest.raises(TypeError, match=r"use ShopStub$"):
        module.Shop_BlockingStub(None).get(module.M())


@pytest.mark.slow
def test_importing_a_generated_module_loads_no_client():
    program = "import sys, orbit_proto.grpc.health.v1; print([m for m in sys.modules if '.rpc.' in m])"
    loaded = subprocess.check_output([sys.executable, "-c", program], encoding="utf-8")
    assert loaded.strip() == "['orbit_lite.rpc._stubs']"
