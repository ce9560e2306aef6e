"""Services that record how a call ends. A request's text is the call's name, and what its handler does."""

import asyncio
import os
import time
from contextlib import asynccontextmanager
from enum import Enum

from betterproto.grpc.grpclib_server import ServiceBase as BetterprotoBase
from grpclib import GRPCError, Status
from probe import Note, Probe, record
from threaded import Threaded

from orbit_lite.rpc import NotFound, ServerApp, ServerConfig, in_thread


class Unprintable:
    def __str__(self):
        raise ZeroDivisionError


class Unpackable:
    @property
    def type_url(self):
        raise ZeroDivisionError


REFUSALS = {
    "text": lambda: GRPCError(Status.NOT_FOUND, "why"),
    "number": lambda: NotFound(7),
    "exception": lambda: NotFound(ValueError("why")),
    "enum": lambda: NotFound(Enum("Reason", {"GONE": "why"}, type=str).GONE),
    "zero": lambda: GRPCError(Status.NOT_FOUND, 0),
    "none": lambda: GRPCError(Status.NOT_FOUND),
    "unprintable": lambda: GRPCError(Status.NOT_FOUND, Unprintable()),
    "no-status": lambda: GRPCError("why"),
    "no-code": lambda: NotFound("why", code="gone"),
    "bad-detail": lambda: NotFound("why", details=[Unpackable()]),
}


def work(note):
    """Yield the replies. The clean-up lasts until the test makes a file with the call's name."""
    name, action = note.text.split()
    record(f"{name} began")
    try:
        if action in REFUSALS:
            raise REFUSALS[action]()
        while action == "flood":
            yield Note("x" * 1_000_000)
    finally:
        while not os.access(name, os.F_OK):
            time.sleep(0.01)
        record(f"{name} handler")
    yield note


class InThread(Threaded):
    name = "laws.in_thread"

    @in_thread
    def unary_unary(self, note):
        return next(work(note))

    @in_thread
    def stream_unary(self, notes):
        return next(work(*notes))

    @in_thread
    def unary_stream(self, note):
        return work(note)

    @in_thread
    def stream_stream(self, notes):
        return work(*notes)


class OnBetterproto(InThread):
    """betterproto's own base class does not close a stream of replies."""

    name = "laws.betterproto"
    _call_rpc_handler_server_stream = BetterprotoBase._call_rpc_handler_server_stream


class OnLoop(Probe):
    name = "laws.async"

    async def handle(self, stream):
        name, action = (await stream.recv_message()).text.split()
        record(f"{name} began")
        try:
            if action in REFUSALS:
                raise REFUSALS[action]()
            if action == "stay":
                await asyncio.Event().wait()
            await stream.send_message(Note())
        finally:
            while not os.access(name, os.F_OK):  # noqa: ASYNC110  # another process makes the file
                await asyncio.sleep(0.01)
            record(f"{name} handler")


@asynccontextmanager
async def resource(call):
    try:
        yield
    finally:
        record(f"{call.metadata.get('recorded-as')} interceptor")


app = ServerApp([InThread(), OnBetterproto(), OnLoop()], interceptors=[resource], config=ServerConfig(cancel_grace=60))
