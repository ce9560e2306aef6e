"""The service. Serve it with `orbit-lite run server:Notes`."""

from collections.abc import AsyncIterator
from itertools import count

from orbit_lite.codec.well_known import Empty
from orbit_lite.rpc import InvalidArgument, NotFound

from notes_proto.notes import Chunk, Note, NoteId, NotesBase, Receipt


class Notes(NotesBase):
    """Keeps notes in memory, and begins with two."""

    def __init__(self) -> None:
        self.notes = {1: Note(id=1, text="Buy tea"), 2: Note(id=2, text="Call Ada")}
        self.ids = count(3)

    async def add(self, note: Note) -> NoteId:
        if not note.text:
            raise InvalidArgument("the text is missing")
        note.id = next(self.ids)
        self.notes[note.id] = note
        return NoteId(id=note.id)

    async def get(self, wanted: NoteId) -> Note:
        if wanted.id not in self.notes:
            raise NotFound(f"no note {wanted.id}")
        return self.notes[wanted.id]

    async def clear(self, empty: Empty) -> None:
        self.notes.clear()

    async def read_after(self, last: NoteId) -> AsyncIterator[Note]:
        for note in list(self.notes.values()):  # a copy, since other calls run at each yield
            if note.id > last.id:
                yield note

    async def upload(self, chunks: AsyncIterator[Chunk]) -> Receipt:
        size = 0
        async for chunk in chunks:
            size += len(chunk.data)
        return Receipt(size=size)

    async def add_each(self, notes: AsyncIterator[Note]) -> AsyncIterator[NoteId]:
        async for note in notes:
            yield await self.add(note)
