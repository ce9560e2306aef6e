"""Tests of the service, through a real server on a free port."""

from collections.abc import AsyncIterator
from dataclasses import replace

import pytest
import pytest_asyncio
from hypothesis import given, settings
from orbit_lite.rpc import NotFound, Server
from orbit_lite.testing import check_services, strategies

from client import connect
from notes_proto.notes import Chunk, Note, NoteId, NotesStub
from server import Notes

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def notes() -> AsyncIterator[NotesStub]:
    async with Server([Notes()]) as server:
        await server.start("127.0.0.1", 0)
        async with connect(f"127.0.0.1:{server.port}") as stub:
            yield stub


async def test_a_cleared_note_is_not_found(notes: NotesStub) -> None:
    await notes.clear()
    with pytest.raises(NotFound, match="no note 1"):
        await notes.get(NoteId(id=1))


async def test_streamed_notes_are_read_in_order(notes: NotesStub) -> None:
    first, *_ = [added async for added in notes.add_each(Note(text=text) for text in "abc")]
    assert [note.text async for note in notes.read_after(first)] == ["b", "c"]


async def test_an_upload_counts_all_chunks(notes: NotesStub) -> None:
    receipt = await notes.upload([Chunk(data=b"abc"), Chunk(), Chunk(data=b"de")])
    assert receipt.size == 5


@settings(max_examples=30, deadline=None)
@given(strategies.protos(Note))
async def test_any_note_comes_back_as_it_was_added(note: Note) -> None:
    note.text += "!"  # an empty text is refused
    async with Server([Notes()]) as server:  # a fixture would be shared by all examples
        await server.start("127.0.0.1", 0)
        async with connect(f"127.0.0.1:{server.port}") as notes:
            added = await notes.add(note)
            assert await notes.get(added) == replace(note, id=added.id)


async def test_no_request_crashes_the_service() -> None:
    await check_services([Notes()], examples=20, timeout=30)  # more examples find more
