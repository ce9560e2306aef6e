"""Law 19: a handler with `in_thread` may reuse its buffers once it has returned."""

from tests.laws.serving.callers import UNARY

APP = "reusing:app"
SLOW_WAYS = {"run", "workers"}


async def test_a_reply_has_what_its_buffers_held_when_its_handler_returned(cell):
    data, numbers = b"\x0a\x01\x07", b"\x12\x01\x07"  # the fields 1 and 2 of a Page, each with the number 7
    outcome = await cell.call(UNARY, [numbers])
    assert outcome.replies == [data + numbers + b"\x1a\x03" + data]
