"""A service behind two interceptors that read each single request."""

from contextlib import asynccontextmanager

from probe import Probe

from orbit_lite.rpc import InvalidArgument, ServerApp


@asynccontextmanager
async def validate(call):
    if not call.method.client_streaming:
        note = await call.recv_message()
        if note.text == "bad":
            raise InvalidArgument("the note is bad")
        note.text += " seen"
    yield


app = ServerApp([Probe()], interceptors=[validate, validate])
