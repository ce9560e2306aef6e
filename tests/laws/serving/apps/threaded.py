"""A service whose handlers block. A request's text says what its handler does."""

import threading
import time
from contextvars import ContextVar
from pathlib import Path

from probe import Note, Probe, record

from orbit_lite.codec.generated import ServiceBase
from orbit_lite.rpc import ServerApp, ServerConfig, current_call, current_deadline, in_thread

user = ContextVar("user", default=None)


def answer(note):
    if note.text == "crash":
        raise KeyError("secret")
    if note.text.startswith("wait"):  # until the test makes a file of that name
        record(f"began {note.text}")
        while not Path(note.text).exists():
            time.sleep(0.01)
        record(f"ended {note.text}")
    if note.text == "context":
        return Note(f"{current_call().method} {user.get()} {current_deadline() is not None}")
    return Note(f"{note.text} {threading.current_thread().name} {threading.get_ident()}")


class Threaded(Probe, ServiceBase):
    @in_thread
    def unary_unary(self, note):
        return answer(note)

    @in_thread
    def stream_unary(self, notes):
        return [answer(note) for note in notes][-1]

    @in_thread
    def unary_stream(self, note):
        yield answer(note)
        yield answer(note)

    @in_thread
    def stream_stream(self, notes):
        yield from map(answer, notes)

    def __mapping__(self):
        return {path: one._replace(func=self.reader(one.cardinality)) for path, one in super().__mapping__().items()}

    def reader(self, kind):
        """Return what a generated base has for a method."""
        method = getattr(self, kind.name.lower())

        async def serve(stream):
            request = aiter(stream) if kind.client_streaming else await stream.recv_message()
            if kind.server_streaming:
                await self._call_rpc_handler_server_stream(method, stream, request)
            else:
                await stream.send_message(await method(request))

        return serve


class Bare(Probe):
    name = "laws.Bare"

    def handle(self, stream):
        return Note()


def remember_user(call) -> bool:
    user.set(call.metadata.get("user"))
    return True


app = ServerApp([Threaded(), Bare()], guard=remember_user, config=ServerConfig(max_threads=1, cancel_grace=0.2))


@in_thread
def check_user(call):
    return call.metadata.get("user") == "ada"


guarded = ServerApp([Threaded()], guard=check_user, config=ServerConfig(max_threads=1, max_thread_wait=0.05))
short_of_memory = ServerApp([Threaded()], config=ServerConfig(max_threads=1, max_waiting=1_000_000))
#: An ASGI server tells its application no time for a drain, so threads get `cancel_grace`.
patient = ServerApp([Threaded()], config=ServerConfig(cancel_grace=60))
