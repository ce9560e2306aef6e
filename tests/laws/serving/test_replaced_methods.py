"""A server's interceptor that replaces `send_message` or `recv_message` sees each message once."""

import pytest
from grpclib.const import Cardinality

from tests.laws.serving.apps.probe import Note

APP = "replacing:app"
SLOW_WAYS = {"run", "workers"}


@pytest.fixture(autouse=True)
def _needs_interceptors(way):
    if way == "grpclib":
        pytest.skip("grpclib's server has no interceptors")


async def test_each_message_passes_the_replaced_methods_once(cell, kind):
    requests = [Note("a")] * (30 if kind.client_streaming else 1)
    replies = [bytes(Note("<a>" * len(requests) + "!"))] * (30 if kind.server_streaming else 1)
    for service in "OnTheLoop", "InAThread":
        outcome = await cell.call(kind, requests, path=f"/laws.{service}/{kind.name}")
        assert (outcome.status, outcome.replies) == ("OK", replies), service


async def test_answer_with_uses_the_replaced_methods(cell):
    outcome = await cell.call(requests=[Note("a")], path="/laws.AtOnce/UNARY_UNARY")
    assert (outcome.status, outcome.replies) == ("OK", [bytes(Note("<a>!"))])


@pytest.mark.parametrize("app", ["replacing:reading"])
async def test_the_handler_of_an_upload_misses_no_request_that_an_interceptor_has_read(cell):
    upload = Cardinality.STREAM_UNARY, [Note("a"), Note("b")]
    path = "/laws.OnTheLoop/STREAM_UNARY"
    assert (await cell.call(*upload, path=path)).status == "INTERNAL"
    await cell.served.until(lambda: "replace call.recv_message" in cell.served.log)
    outcome = await cell.call(*upload, path=path, metadata={"give-back": "yes"})
    assert (outcome.status, outcome.replies) == ("OK", [bytes(Note("ab"))])


@pytest.mark.parametrize("app", ["replacing:reading_within_another"])
async def test_the_replacement_of_an_outer_interceptor_gives_no_request_back(cell):
    upload = Cardinality.STREAM_UNARY, [Note("a"), Note("b")]
    path = "/laws.OnTheLoop/STREAM_UNARY"
    assert (await cell.call(*upload, path=path)).status == "INTERNAL"
    outcome = await cell.call(*upload, path=path, metadata={"give-back": "yes"})
    assert (outcome.status, outcome.replies) == ("OK", [bytes(Note("<a><b>!"))])
