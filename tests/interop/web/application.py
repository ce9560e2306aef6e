"""The service that all clients call, mounted in FastAPI. The variable ORIGIN names the page that may call it."""

import asyncio
import os
from collections import defaultdict

from fastapi import FastAPI
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import RedirectResponse
from probe_proto.probe import ProbeBase, Reply

from orbit_lite.rpc import AsgiServer, NotFound, ServerConfig, current_call

texts = []
cancellations = defaultdict(asyncio.Event)


async def act(request):
    if request.action == "fail":
        raise NotFound(request.text)
    if request.action == "hang":
        try:
            await asyncio.Event().wait()
        finally:
            cancellations[request.text].set()
    if request.action == "await cancellation":
        await cancellations[request.text].wait()
    if request.action == "fail with details":
        current_call().add_trailing_metadata([("x-bin", value) for value in current_call().metadata.getall("x-bin")])
        raise NotFound("", details=[Reply(text=request.text)])
    if request.action == "record":
        texts.append(request.text)
        return Reply(text=str(texts.count(request.text)))
    return Reply(text=request.text)


def echo_metadata():
    call = current_call()
    call.add_initial_metadata({"x-header": call.metadata["x-sent"]})
    call.add_trailing_metadata({"x-trailer": call.metadata["x-sent"]})


class Probe(ProbeBase):
    async def get(self, request):
        echo_metadata()
        return await act(request)

    async def watch(self, request):
        echo_metadata()
        yield Reply(text="first")
        if request.action == "flood":
            for _ in range(98):
                yield Reply(text=request.text)
        yield await act(request)


app = FastAPI()
app.mount(
    "/moved",
    CORSMiddleware(
        RedirectResponse("/rpc/probe.Probe/Get"), allow_origins=["*"], allow_methods=["*"], allow_headers=["*"]
    ),
)
app.mount("/rpc", AsgiServer([Probe()], origins=[os.environ["ORIGIN"]], config=ServerConfig(max_message_size=300_000)))
