"""Services behind an interceptor that replaces `recv_message` and `send_message`, and marks each message."""

from contextlib import asynccontextmanager

from probe import Note, Probe
from threaded import Threaded

from orbit_lite.rpc import ServerApp, in_thread

REPLIES = 30


def joined(notes):
    return Note("".join(note.text for note in notes))


@asynccontextmanager
async def mark(call):
    receive = call.recv_message
    send = call.send_message

    async def recv_message():
        note = await receive()
        return None if note is None else Note(f"<{note.text}>")

    call.recv_message = recv_message
    call.send_message = lambda note: send(Note(f"{note.text}!"))
    yield


class OnTheLoop(Probe):
    name = "laws.OnTheLoop"

    async def handle(self, stream):
        reply = joined([note async for note in stream])
        for _ in range(REPLIES if stream.method.server_streaming else 1):
            await stream.send_message(reply)


class InAThread(Threaded):
    name = "laws.InAThread"

    @in_thread
    def unary_unary(self, note):
        return note

    @in_thread
    def stream_unary(self, notes):
        return joined(notes)

    @in_thread
    def unary_stream(self, note):
        yield from [note] * REPLIES

    @in_thread
    def stream_stream(self, notes):
        yield from [joined(notes)] * REPLIES


class AtOnce(Probe):
    name = "laws.AtOnce"

    async def handle(self, stream):
        await stream.answer_with(self.answer)

    async def answer(self, note):
        return note


app = ServerApp([OnTheLoop(), InAThread(), AtOnce()], interceptors=[mark])


@asynccontextmanager
async def read_first(call):
    """Read the first request, and give it back if the caller asks for that."""
    waiting = [await call.recv_message()]
    receive = call.recv_message

    async def recv_message():
        return waiting.pop() if waiting else await receive()

    if "give-back" in call.metadata:
        call.recv_message = recv_message
    yield


reading = ServerApp([OnTheLoop()], interceptors=[read_first])
reading_within_another = ServerApp([OnTheLoop()], interceptors=[mark, read_first])
