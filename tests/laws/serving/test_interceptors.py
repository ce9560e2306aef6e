"""Each interceptor may read a single request, and the handler still gets that request."""

import pytest

from tests.laws.serving.apps.probe import Note

APP = "validated:app"
SLOW_WAYS = {"run", "workers"}


@pytest.fixture(autouse=True)
def _needs_interceptors(way):
    if way == "grpclib":
        pytest.skip("grpclib's server has no interceptors")


async def test_the_handler_gets_the_request_that_the_interceptors_have_read(cell, kind):
    for text in "", "small", "large" * 50_000:
        outcome = await cell.call(kind, [Note(text)])
        expected = Note(text if kind.client_streaming else f"{text} seen seen")
        assert (outcome.status, outcome.replies) == ("OK", [bytes(expected)])


async def test_an_interceptor_refuses_a_request_by_its_content(cell):
    assert (await cell.call(requests=[Note("bad")])).status == "INVALID_ARGUMENT"
